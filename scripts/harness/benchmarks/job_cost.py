"""The CPU time of all nodes and the bytes logged for one job of BullMQ, bee-queue and groupmq, beside Redis 8.8 with two replicas.

The targets for BullMQ on three nodes are 1.2 times Redis' CPU time, and 3 KB. For the others they are 2 times on three nodes, and 5 times on
five. Needs what `queues` needs for BullMQ.
"""

import argparse
import contextlib
import math
import os
import statistics
import subprocess

import groups

import server as servers
from harness.benchmarks import queues
from harness.cluster import Cluster, balanced, running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict

# By library and number of nodes: the highest ratio of CPU time, and the most bytes.
TARGETS = {("bullmq", 3): (1.2, 3000.0)} | {(it, nodes): (ratio, math.inf) for it in ("bee-queue", "groupmq") for nodes, ratio in ((3, 2.0), (5, 5.0))}
LIBRARIES = ["bullmq", "bee-queue", "groupmq"]
SECONDS = 3
# As in programs/node/common.mjs.
DATABASE = 6


def totals(cluster: Cluster) -> tuple[float, float]:
    """CPU seconds, and the bytes in one copy of the log."""
    logs = [groups.total(groups.metrics(member), "ringfort_worker_wal_bytes") for member in cluster.members if member.http_port]
    return cluster.cpu_seconds(), sum(logs) / 3


def run_jobs(cluster: Cluster, library: str, is_tagged: bool) -> int:
    """Returns their number."""
    if library == "bullmq":
        with cluster.client() as client:
            client.call("SELECT", DATABASE)
            before = int(client.call("GET", "bull:jobs:id") or 0)
            queues.run_program(library, queues.Queue(cluster, 0), SECONDS)
            return int(client.call("GET", "bull:jobs:id")) - before
    node, program = queues.command("bullmq")
    environment = servers.clean_environment(PORT=str(cluster.port), RUN_SECONDS=str(SECONDS), TAGGED=str(int(is_tagged)))
    done = subprocess.run([node, os.path.join(os.path.dirname(program), "job_cost.mjs"), library], env=environment, capture_output=True, text=True,
                          timeout=SECONDS + queues.OVERHEAD_SECONDS_MAX, check=False)
    if done.returncode or not int(done.stdout):
        raise Failed(f"{library} on {cluster.name}: exit code {done.returncode}\n{(done.stdout + done.stderr)[-3000:]}")
    return int(done.stdout)


def measure(cluster: Cluster, library: str, is_tagged: bool) -> tuple[float, float]:
    """Microseconds and bytes per job."""
    before = totals(cluster)
    jobs = run_jobs(cluster, library, is_tagged)
    seconds, logged = (new - old for old, new in zip(before, totals(cluster), strict=True))
    return seconds * 1e6 / jobs, logged / jobs


def compare(clusters: list[Cluster], library: str, options: argparse.Namespace) -> int:
    """Prints a row for each cluster size, and returns the number of missed targets."""
    rounds = [[measure(cluster, library, options.tagged) for cluster in clusters] for _ in range(options.rounds)]
    (of_redis, _), *ours = ([statistics.median(it) for it in zip(*runs, strict=True)] for runs in zip(*rounds, strict=True))
    missed = 0
    for nodes, (cpu, logged) in zip(options.nodes, ours, strict=True):
        target = TARGETS.get((library, nodes))
        holds = not target or (cpu <= target[0] * of_redis and 0 < logged <= target[1])
        print_row(library, str(nodes), f"{cpu:.0f}", f"{of_redis:.0f}", f"{cpu / of_redis:.2f}", f"{logged:,.0f}", verdict(holds) if target else "")
        missed += not holds
    return missed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--libraries", nargs="+", choices=LIBRARIES, default=LIBRARIES, help="(default all)")
    parser.add_argument("--tagged", action="store_true", help="give the keys of bee-queue and groupmq a hash tag")
    parser.add_argument("--nodes", nargs="+", type=positive(int), default=[3, 5], help="cluster sizes (default 3 5)")
    parser.add_argument("--rounds", type=positive(int), default=5, help="runs per figure; the median counts (default 5)")


def run(options: argparse.Namespace, directory: str) -> int:
    with contextlib.ExitStack() as stack:
        clusters = [Cluster.redis_8(directory, replicas=2), *(balanced(directory, nodes) for nodes in options.nodes)]
        for cluster in clusters:
            stack.enter_context(running(cluster))
        print_head("library", "nodes", "CPU per job, us", "on Redis", "ratio", "bytes logged", "")
        return sum(compare(clusters, library, options) for library in options.libraries)
