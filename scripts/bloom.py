"""The measurements of scripts/bloom.sh."""

import math
import sys

import measuring
from resp import Client

CAPACITY = 200_000
PROBES = 1_000_000
BATCH = 1_000
SIZE_RATIO_MAX = 1.2
# Error rate, reserved capacity, options, and whether the size target applies.
ROWS: list[tuple[float, int, list[str], bool]] = [
    (0.01, CAPACITY, [], True),
    (0.001, CAPACITY, [], True),
    (0.01, CAPACITY, ["NONSCALING"], True),
    (0.1, CAPACITY, ["NONSCALING"], True),
    (0.1, CAPACITY, [], True),
    (0.01, math.ceil(CAPACITY / 15), [], False),
]


def count(client: Client, command: str, prefix: str, items: int) -> int:
    """For how many items the command answers 1."""
    batches = (range(first, first + BATCH) for first in range(0, items, BATCH))
    return sum(sum(client.call(command, "filter", *(f"{prefix}:{item}" for item in batch))) for batch in batches)


def measure(directory: str) -> int:
    missed = 0
    with measuring.running(measuring.ringfort(directory, 3)) as group, Client(group.members[0].port) as client:
        measuring.print_head("requested rate", "filter", "false positives", "bits per item", "against the optimum", "")
        for rate, capacity, options, is_sized in ROWS:
            client.call("DEL", "filter")
            client.call("BF.RESERVE", "filter", str(rate), capacity, *options)
            count(client, "BF.MADD", "item", CAPACITY)
            if count(client, "BF.MEXISTS", "item", CAPACITY) != CAPACITY:
                raise measuring.Failed("an added item was not found")
            found = count(client, "BF.MEXISTS", "absent", PROBES) / PROBES
            bits = client.call("MEMORY", "USAGE", "filter") * 8 / CAPACITY
            ratio = bits / (-math.log(rate) / math.log(2) ** 2)
            holds = found <= rate and (ratio <= SIZE_RATIO_MAX or not is_sized)
            missed += not holds
            kind = " ".join(options) or ("default" if is_sized else "grown to four sub-filters")
            measuring.print_row(str(rate), kind, f"{found:.5f}", f"{bits:.1f}", f"{ratio:.2f}", measuring.verdict(holds))
    return missed


if __name__ == "__main__":
    sys.exit(measuring.run("bloom", measure, "--no-check" not in sys.argv))
