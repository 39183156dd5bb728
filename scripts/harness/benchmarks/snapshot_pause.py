"""GET latency of a node with 1 GiB, with and without snapshots.

Exits with 1 if clearly more GETs take over 5 ms with snapshots than without. Needs about four times the data in memory and on disk.
"""

from harness import standalone

SCRIPT = "snapshot_pause.py"
SCRIPT_HAS_HELP = True


def main(words: list[str]) -> None:
    standalone.execute(SCRIPT, words)
