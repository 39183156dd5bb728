"""ringfort against the newest Redis and Valkey, on one node and on three: the table of docs/benchmarks.md.

The figure is the CPU time of all server processes per operation. Requests per second would mostly
measure redis-benchmark, which shares the machine with the servers.

Needs redis-benchmark. Redis and Valkey come from conda-forge through micromamba, unless REDIS8_SERVER and VALKEY_SERVER name them.
"""

import argparse
import functools
import statistics
from dataclasses import dataclass
from typing import Any

import bench
import groups

import server as servers
from harness import tools
from harness.bench_rows import peers, plain_port
from harness.cluster import Cluster, redis_server
from harness.flags import positive
from harness.fresh_memory import use_memory
from harness.report import print_head

SHORT_DEFAULTS = {"rounds": 1, "seconds": 0.1}
# A `Server`, or a `Cluster` of them.
Deployment = Any


@dataclass(frozen=True)
class Workload:
    test: str
    pipeline: int
    value_bytes: int = 64
    keys: int = 100_000

    def title(self) -> str:
        size = "" if self.value_bytes == 64 else f" of {self.value_bytes // 1024} KB"
        return f"{self.test.upper()}{size}, pipeline {self.pipeline}"

    def run(self, deployment: Deployment, requests: int) -> tuple[float, float]:
        """Returns requests per second, and microseconds of CPU time per request."""
        # In cluster mode redis-benchmark draws that many keys for each node.
        keys = self.keys // len(deployment.members) if getattr(deployment, "is_cluster_port", False) else self.keys
        words = ["-t", self.test, "-P", self.pipeline, "-d", self.value_bytes, "-r", keys, "-n", requests]
        if self.test == "set":
            use_memory(min(requests * (self.value_bytes + peers.MEMORY_BYTES), 1 << 30))
        rate, cpu = bench.benchmark(deployment, [str(word) for word in words])
        return rate, cpu * 1e6 / requests


SMALL = [Workload(test, pipeline) for pipeline in (1, 16) for test in ("set", "get")]
LARGE = [Workload(test, 16, 10_240, 10_000) for test in ("set", "get")]


def measure(name: str, deployments: list[Deployment], workloads: list[Workload], options: argparse.Namespace, is_plain_port: bool = False) -> None:
    """Prints one row per workload. ringfort is the last of `deployments`. Behind a plain port, its leaders first settle for the workload."""
    for workload in workloads:
        if workload.test == "get":
            for deployment in deployments:
                # Three SETs per key leave 5 % of the keys missing.
                Workload("set", 64, workload.value_bytes, workload.keys).run(deployment, 3 * workload.keys)
            if is_plain_port:
                groups.wait_until_spread(deployments[-1])
        rate, _ = workload.run(deployments[0], 10_000)
        requests = max(10_000, int(rate * options.seconds))
        samples: list[list[float]] = [[] for _ in deployments]
        for number in range(options.rounds):
            for deployment, taken in list(zip(deployments, samples, strict=True))[:: -1 if number % 2 else 1]:
                if is_plain_port and workload.test == "set" and deployment is deployments[-1]:
                    plain_port.gather_leaders(deployment, functools.partial(workload.run, deployment, requests))
                taken.append(workload.run(deployment, requests)[1])
        print_row(f"{name}, {workload.title()}", [statistics.median(taken) for taken in samples], 2)


def print_row(title: str, figures: list[float], digits: int) -> None:
    cells = [f"{figure:.{digits}f}" for figure in figures]
    print(f"| {title} | {' | '.join(cells)} | {figures[-1] / min(figures[:-1]):.2f} |", flush=True)


def one_node(directory: str, programs: list[str], options: argparse.Namespace) -> None:
    deployments = [redis_server(directory, "redis", program) for program in programs]
    deployments.append(servers.ringfort(directory, threads=0))

    def work() -> None:
        load = bench.Load(bench.KEYS)
        for deployment in deployments:
            load.into(deployment)
        print_row(f"one node, resident MB with {load.keys:,} keys", [bench.settled_rss(it) / 1e6 for it in deployments], 0)
        for deployment in deployments:
            bench.clear(deployment)
        measure("one node", deployments, SMALL + LARGE, options)

    bench.with_servers(deployments, work)


def three_nodes(directory: str, programs: list[str], options: argparse.Namespace) -> None:
    def beside_peers(cluster: Deployment) -> list[Deployment]:
        return [*(Cluster.redis(directory, program, 2) for program in programs), cluster]

    direct = beside_peers(Cluster.ringfort(directory, flags=groups.MANY_LEADERS).use_cluster_port())
    bench.with_servers(direct, lambda: measure("three nodes, cluster client", direct, SMALL, options))
    plain = beside_peers(Cluster.ringfort(directory))
    bench.with_servers(plain, lambda: measure("three nodes, plain port", plain, SMALL + LARGE, options, is_plain_port=True))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive(int), default=5, help="runs per server and row (default %(default)s)")
    parser.add_argument("--seconds", type=positive(float), default=0.5, help="length of one run on Redis (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    tools.need_redis_benchmark()
    redis, valkey = tools.need_redis_8(), tools.need_valkey()
    print_head("workload", "Redis", "Valkey", "ringfort", "ratio to the better one")
    one_node(directory, [redis, valkey], options)
    three_nodes(directory, [redis, valkey], options)
