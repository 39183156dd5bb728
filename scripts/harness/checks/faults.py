"""Three nodes under mixed load go through kills, pauses, splits, wiped and damaged directories, a full disk and network faults.

The history of each key must be linearizable, every node must have every acknowledged write, and tokens moved between groups must be complete
at all times. The run also fails if the cluster does not answer in time after a fault, or a key cannot be judged within --judge-seconds.
Such histories are kept, and `python3 scripts/lib/history.py FILE` checks them again.

--full-cache sets `volatile-lru`. The checked keys have no TTL, so evicting one counts as a lost write. --failover prints the clients' gaps.

Network faults need root and `ip` (Debian: iproute2). Delay and loss also need the kernel's `netem`, and bandwidth limits need `htb`.
The full disk needs root.
"""

from harness import standalone

SCRIPT = "faults.py"
SCRIPT_HAS_HELP = True


def main(words: list[str]) -> None:
    standalone.check_history_checker()
    standalone.execute(SCRIPT, words)
