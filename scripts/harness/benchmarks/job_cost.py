"""The CPU time of all nodes and the bytes logged for one BullMQ job, beside Redis 8.8 with two replicas.

The targets on three nodes are 1.2 times Redis' CPU time, and 3 KB. Needs what `queues` needs for BullMQ.
"""

import argparse
import contextlib
import statistics

import groups

from harness.benchmarks import cache_work, queues
from harness.cluster import Cluster, balanced, running
from harness.flags import positive
from harness.report import print_head, print_row, verdict

CPU_RATIO_MAX, LOGGED_BYTES_MAX = 1.2, 3000
SECONDS = 3
# As in programs/node/common.mjs.
DATABASE = 6


def totals(cluster: Cluster) -> tuple[float, float, int]:
    """CPU seconds, the bytes in one copy of the log, and the jobs so far."""
    logs = [groups.total(groups.metrics(member), "ringfort_worker_wal_bytes") for member in cluster.members if member.http_port]
    with cluster.client() as client:
        client.call("SELECT", DATABASE)
        return cluster.cpu_seconds(), sum(logs) / 3, int(client.call("GET", "bull:jobs:id") or 0)


def measure(cluster: Cluster) -> tuple[float, float]:
    """Microseconds and bytes per job."""
    before = totals(cluster)
    queues.run_program("bullmq", queues.Queue(cluster, 0), SECONDS)
    seconds, logged, jobs = (new - old for old, new in zip(before, totals(cluster), strict=True))
    return seconds * 1e6 / jobs, logged / jobs


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", nargs="+", type=positive(int), default=[3, 5], help="cluster sizes (default 3 5)")
    parser.add_argument("--rounds", type=positive(int), default=5, help="runs per figure; the median counts (default 5)")


def run(options: argparse.Namespace, directory: str) -> int:
    with contextlib.ExitStack() as stack:
        clusters = [cache_work.redis_with_replicas(directory), *(balanced(directory, nodes) for nodes in options.nodes)]
        for cluster in clusters:
            stack.enter_context(running(cluster))
        rounds = [[measure(cluster) for cluster in clusters] for _ in range(options.rounds)]
    (of_redis, _), *ours = ([statistics.median(it) for it in zip(*runs, strict=True)] for runs in zip(*rounds, strict=True))
    missed = 0
    print_head("nodes", "CPU per job, us", "on Redis", "ratio", "bytes logged", "")
    for nodes, (cpu, logged) in zip(options.nodes, ours, strict=True):
        holds = cpu <= CPU_RATIO_MAX * of_redis and 0 < logged <= LOGGED_BYTES_MAX
        print_row(str(nodes), f"{cpu:.0f}", f"{of_redis:.0f}", f"{cpu / of_redis:.2f}", f"{logged:,.0f}", verdict(holds) if nodes == 3 else "")
        missed += nodes == 3 and not holds
    return missed
