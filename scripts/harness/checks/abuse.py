"""A node endures idle connections, clients that never read, malformed requests, a full disk, damaged files and wrong settings.

    scripts/run abuse [NAME...]        runs only the checks whose names begin with a NAME

Errors must be clear, and the node must keep running or say why it cannot. Each check prints `ok NAME` or `FAILED NAME: why`, and the files of
a failed one are kept. ABUSE_SEED repeats a run's random input, and ABUSE_IDLE is the number of idle connections (default 10000).

The full disk needs root, because it mounts a small tmpfs.
"""

import resource

from harness import standalone

SCRIPT = "abuse.py"
DESCRIPTORS = 40_000


def main(words: list[str]) -> None:
    # This process and the node each hold one descriptor per idle connection.
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (DESCRIPTORS, DESCRIPTORS))
    except (ValueError, OSError):
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    standalone.execute(SCRIPT, words)
