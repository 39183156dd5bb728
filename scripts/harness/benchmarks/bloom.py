"""False positives and size of Bloom filters on three nodes.

The targets are the requested error rate, and 1.2 times the optimal size.
"""

import argparse
import math

from resp import Client

from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.report import print_head, print_row, verdict

CAPACITY = 200_000
PROBES, SHORT_PROBES = 1_000_000, 100_000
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


def run(options: argparse.Namespace, directory: str) -> int:
    probes = SHORT_PROBES if options.short else PROBES
    missed = 0
    with running(Cluster.ringfort(directory, 3)) as group, group.client() as client:
        print_head("requested rate", "filter", "false positives", "bits per item", "against the optimum", "")
        for rate, capacity, more, is_sized in ROWS:
            client.call("DEL", "filter")
            client.call("BF.RESERVE", "filter", str(rate), capacity, *more)
            count(client, "BF.MADD", "item", CAPACITY)
            if count(client, "BF.MEXISTS", "item", CAPACITY) != CAPACITY:
                raise Failed("an added item was not found")
            found = count(client, "BF.MEXISTS", "absent", probes) / probes
            bits = client.call("MEMORY", "USAGE", "filter") * 8 / CAPACITY
            ratio = bits / (-math.log(rate) / math.log(2) ** 2)
            holds = found <= rate and (ratio <= SIZE_RATIO_MAX or not is_sized)
            missed += not holds
            kind = " ".join(more) or ("default" if is_sized else "grown to four sub-filters")
            print_row(str(rate), kind, f"{found:.5f}", f"{bits:.1f}", f"{ratio:.2f}", verdict(holds))
    return missed
