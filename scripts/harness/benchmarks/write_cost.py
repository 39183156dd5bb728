"""CPU time of SET, MSET and a script on three and on five nodes, beside Redis 8.8 with two replicas.

Three nodes have one Raft group, and five have several. The clients are spread over the plain ports of all nodes, and use no pipeline.
All server processes count. The two systems take turns, and each figure is a median. Needs redis-benchmark.
"""

import argparse
import statistics
import subprocess
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from harness.benchmarks.cache_work import cpu_seconds
from harness.cluster import Cluster, balanced, running
from harness.flags import positive
from harness.report import print_head, print_row

SHORT_DEFAULTS = {"requests": 1500, "rounds": 1}
# Divisible by both numbers of nodes.
CLIENTS = 45
PAIR = ("key:__rand_int__", "v" * 64)
WORKLOADS = {
    "SET": ("SET", *PAIR),
    "MSET of ten keys": ("MSET", *PAIR * 10),
    "script on two keys": ("EVAL", "redis.call('INCR', KEYS[1]) return redis.call('SET', KEYS[2], ARGV[1])", "2", "count:__rand_int__", *PAIR),
}


def microseconds(cluster: Cluster, ports: Sequence[int], command: Sequence[str], requests: int) -> float:
    """Per command. redis-benchmark fails at the first error reply."""
    each = max(1, requests // len(ports))

    def load(port: int) -> None:
        flags = ["-q", "-p", str(port), "-r", "100000", "-c", str(CLIENTS // len(ports)), "-n", str(each)]
        subprocess.run(["redis-benchmark", *flags, *command], stdout=subprocess.DEVNULL, check=True, timeout=600)

    with ThreadPoolExecutor(len(ports)) as pool:
        return cpu_seconds(cluster, lambda: list(pool.map(load, ports))) / (each * len(ports)) * 1e6


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--requests", type=positive(int), default=30_000, help="per sample (default 30000)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="samples per figure (default 3)")


def run(options: argparse.Namespace, directory: str) -> None:
    print_head("µs per command", "nodes", "ringfort", "Redis", "ratio")
    for nodes in (3, 5):
        with running(Cluster.redis_8(directory, replicas=2)) as redis, running(balanced(directory, nodes)) as cluster:
            systems = ((cluster, [member.port for member in cluster.members]), (redis, [redis.port] * nodes))
            for name, command in WORKLOADS.items():
                rounds = [[microseconds(system, ports, command, options.requests) for system, ports in systems] for _ in range(options.rounds)]
                own, other = (statistics.median(samples) for samples in zip(*rounds, strict=True))
                print_row(name, str(nodes), f"{own:.1f}", f"{other:.1f}", f"{own / other:.2f}")
