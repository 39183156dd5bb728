"""Recall of VSIM, and CPU time of VSIM and VADD, against Redis 8.8.

The targets are a recall of 0.95 for the ten nearest vectors, and at most Redis' CPU time for VSIM.

The vectors are made so that some are near to each other, as those of texts and pictures are: each is a mixture of three of 40 directions, with
noise. Of vectors that are all equally far apart no graph finds the nearest.

Redis 8.8 comes from conda-forge through micromamba, unless REDIS8_SERVER names it.
"""

import argparse
import array
import random
import time

from resp import Client

import server as servers
from harness import tools
from harness.cluster import redis_server, running
from harness.flags import positive
from harness.waiting import wait_until
from server import Server

SHORT_DEFAULTS = {"elements": 2000}
DIRECTIONS = 40
MIXED = 3
NOISE = 0.3
QUERIES = 300
ROUNDS = 5
BATCH = 100
RECALL_MIN = 0.95


class Vectors:
    def __init__(self, seed: int, dimensions: int) -> None:
        self.chance = random.Random(seed)
        self.dimensions = dimensions
        self.directions = [self.normal(dimensions, 1.0) for _ in range(DIRECTIONS)]
        # Drawn once, and used from another place for each vector.
        self.noise = self.normal(dimensions * 1000, NOISE)

    def normal(self, count: int, width: float) -> list[float]:
        return [self.chance.gauss(0.0, width) for _ in range(count)]

    def next(self) -> bytes:
        """One as VADD and VSIM take it behind FP32."""
        a, b, c = self.normal(MIXED, 1.0)
        parts = self.chance.sample(self.directions, MIXED)
        start = self.chance.randrange(len(self.noise) - self.dimensions)
        noise = self.noise[start:start + self.dimensions]
        return array.array("f", [a * x + b * y + c * z + n for x, y, z, n in zip(*parts, noise, strict=True)]).tobytes()


def measure(server: Server, elements: int, dimensions: int, seed: int) -> dict[str, float]:
    vectors = Vectors(seed, dimensions)
    figures: dict[str, float] = {}
    with Client(server.port, timeout=600) as client:
        spent = 0.0
        for first in range(0, elements, BATCH):
            names = range(first, min(first + BATCH, elements))
            commands = [["VADD", "v", "FP32", vectors.next(), name] for name in names]
            before = server.cpu_seconds()
            client.pipeline(commands)
            spent += server.cpu_seconds() - before
        figures["VADD us"] = spent / elements * 1e6
        queries = [vectors.next() for _ in range(QUERIES)]
        nearest = [set(client.call("VSIM", "v", "FP32", query, "TRUTH")) for query in queries]
        found = 0
        before = server.cpu_seconds()
        for _ in range(ROUNDS):
            for query, right in zip(queries, nearest, strict=True):
                found += len(right.intersection(client.call("VSIM", "v", "FP32", query)))
        figures["VSIM us"] = (server.cpu_seconds() - before) / (QUERIES * ROUNDS) * 1e6
        figures["recall"] = found / (ROUNDS * sum(map(len, nearest)))
        figures["bytes each"] = client.call("MEMORY", "USAGE", "v") / elements
    return figures


def restart_seconds(server: Server, elements: int) -> float:
    """Behind a snapshot. Without one each VADD of the log is carried out again."""
    with Client(server.port, timeout=600) as client:
        client.call("SAVE")
    server.stop()
    start = time.monotonic()
    server.start()
    with Client(server.port) as client:
        wait_until("the vectors are loaded", lambda: client.pipeline([["VCARD", "v"]])[0] == elements, 600, pause_seconds=0.01)
    return time.monotonic() - start


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--elements", type=positive(int), default=100_000, help="(default %(default)s)")
    parser.add_argument("--dimensions", type=positive(int), default=256, help="(default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    redis, ringfort = redis_server(directory, "redis 8", tools.need_redis_8()), servers.ringfort(directory)
    both: list[dict[str, float]] = []
    for server in (redis, ringfort):
        with running(server):
            both.append(measure(server, options.elements, options.dimensions, options.seed))
            print(f"{server.name}: " + ", ".join(f"{name} {value:.3f}" for name, value in both[-1].items()), flush=True)
            if server is ringfort:
                print(f"ringfort: restart s {restart_seconds(server, options.elements):.2f}")
    theirs, ours = both
    return (ours["recall"] < RECALL_MIN) + (ours["VSIM us"] > theirs["VSIM us"])
