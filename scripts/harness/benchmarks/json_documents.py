"""CPU time for one field of a JSON document of 1 MB against 1 KB, and the memory of a document against its text.

The targets are ratios of 2 and 1.5.
"""

import argparse
import json
import random
from collections.abc import Callable

import server as servers
from harness.cluster import running
from harness.flags import positive

SHORT_DEFAULTS = {"requests": 10_000}
BATCH = 100
FIELD_RATIO_MAX = 2.0
MEMORY_RATIO_MAX = 1.5


def text_of(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def record(number: int) -> dict[str, object]:
    return {"id": number, "name": f"user {number}", "email": f"user{number}@example.org", "tags": ["a", "b"], "score": 10}


# For each shape: the bytes of a member, a document of some members, and the path of a field in one.
SHAPES: dict[str, tuple[int, Callable[[int], object], str]] = {
    "array of records": (90, lambda count: {"users": [record(n) for n in range(count)]}, "$.users[{}].score"),
    "flat object": (22, lambda count: {f"field:{n}": 10**6 + n for n in range(count)}, "$['field:{}']"),
    "array of numbers": (8, lambda count: [10**6 + n for n in range(count)], "$[{}]"),
}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--requests", type=positive(int), default=200_000, help="per figure (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    requests, draw = options.requests, random.Random(options.seed)
    missed = 0
    with running(servers.ringfort(directory)) as server, server.client() as client:
        for shape, (member_bytes, build, path) in SHAPES.items():
            for command, value in (("JSON.GET", []), ("JSON.SET", ["1234567"])):
                costs = []
                for count in (1000 // member_bytes, 10**6 // member_bytes):
                    client.call("JSON.SET", "doc", "$", text_of(build(count)))
                    before = server.cpu_seconds()
                    for _ in range(requests // BATCH):
                        client.pipeline([[command, "doc", path.format(draw.randrange(count)), *value] for _ in range(BATCH)])
                    costs.append(max(server.cpu_seconds() - before, 1e-9) / requests * 1e6)
                print(f"{command}, {shape}: {costs[0]:.2f} us in 1 KB, {costs[1]:.2f} us in 1 MB: {costs[1] / costs[0]:.2f} x")
                missed += costs[1] > FIELD_RATIO_MAX * costs[0]
            for size in (500, 2000, 20_000, 10**6):
                text = text_of(build(size // member_bytes))
                client.call("JSON.SET", "doc", "$", text)
                ratio = client.call("MEMORY", "USAGE", "doc") / len(text)
                print(f"MEMORY USAGE, {shape} of {len(text)} bytes: {ratio:.2f} x")
                missed += ratio > MEMORY_RATIO_MAX
    return missed
