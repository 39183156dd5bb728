"""Every acknowledged write survives SIGKILL under load, and no MSET is half done.

    scripts/run crash [KILLS] [SEED]        by default 50 kills in each durability mode, and a new seed

CRASH_MODES lists the modes (default "always everysec"). CRASH_THREADS is ringfort's --threads. Its default is 1, because only then are all
shards of an MSET on one worker.
"""

from harness import standalone

SCRIPT = "crash.py"


def main(words: list[str]) -> None:
    standalone.execute(SCRIPT, words)
