"""Splits a shard with `ringfort shard split`, and repeats the command as an operator would while nodes come and go."""

import time
from collections.abc import Sequence

import operator_api

import server as servers

# The command itself waits for the cluster's first answer, whatever its --timeout.
COMMAND_EXTRA_SECONDS = 40.0
# The cluster was not reached, or the outcome is unknown.
EXIT_CODES_AGAIN = (3, 4)


def split(nodes: Sequence[servers.Server], shard: int, at: int | None, seconds: float) -> str:
    """Returns what the command printed, or raises StartError. Only a split with `at` can be repeated safely."""
    deadline = time.monotonic() + seconds
    words = ["shard", "split", str(shard), "--timeout", f"{seconds:.0f}s", *([] if at is None else ["--at", str(at)])]
    while True:
        code, out, err = operator_api.command(nodes, words, seconds + COMMAND_EXTRA_SECONDS)
        if code == 0:
            return str(out).strip()
        may_repeat = "retry" in err or "try again" in err if code == 1 else code in EXIT_CODES_AGAIN and at is not None
        if not may_repeat or time.monotonic() > deadline:
            raise servers.StartError(f"ringfort {' '.join(words)}: exit code {code}: {err.strip()}")
        time.sleep(0.2)
