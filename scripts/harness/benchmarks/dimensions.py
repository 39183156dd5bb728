"""CPU time of commands and of an idle cluster, with ten times as many databases, users, connections and so on.

Two clusters of three nodes with `--profile cache` run side by side, one with the usual number and one with ten times that. One client
sends one command at a time to each in turn. All run on one core. No command concerns what was multiplied, except that it uses the
last database. With SHARE_GROUPS=no, MULTI and EVAL span two Raft groups.

The target is a ratio of at most 1.2. --short takes fewer samples of fewer dimensions, and allows 3.
"""

import argparse
import contextlib
import os
import resource
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

import groups
from resp import Client

from harness.benchmarks.complexity import check
from harness.cluster import Cluster, process_of, running, wait_until_idle
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from server import Server

FACTOR = 10
RATIO_MAX, SHORT_RATIO_MAX = 1.2, 3.0
SHORT_DEFAULTS = {"rounds": 5, "seconds": 0.1, "idle_seconds": 3.0, "only": ["quotas", "patterns", "tracked prefixes"]}
SETTINGS = ("--profile", "cache", "--maxmemory", "256mb", "--leaders-follow-writes", "no")
# Shards stay active for a while after their last command.
LINGER_SECONDS = 1.5
PIPELINE_COMMANDS = 500
VALUE = "v" * 100

Command = Sequence[str | int]
WORKLOADS: dict[str, list[Command]] = {
    "SET": [("SET", "key", VALUE, "EX", 3600)],
    "GET": [("GET", "key")],
    "MULTI": [("MULTI",), ("SET", "key", VALUE), ("INCR", "counter"), ("EXEC",)],
    "EVAL": [("EVAL", "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('INCR', KEYS[2])", 2, "key", "counter", VALUE)],
}


@dataclass(frozen=True)
class Dimension:
    usual: int
    flags: Callable[[int], Sequence[str]] = lambda _: ()
    # The commands that create one of them.
    create: Callable[[int], list[Command]] = lambda _: []
    # Whether each has a connection of its own, which stays open.
    connects: bool = False
    # Sent first, on each connection.
    prelude: Sequence[Command] = ()


def fill_database(number: int) -> list[Command]:
    """Sites that run the same application have the same key names."""
    return [("SELECT", number), *WORKLOADS["SET"], *(("SET", f"old:{key}", VALUE, "EX", 3600) for key in range(20))]


def quota_flags(count: int) -> list[str]:
    return ["--databases", str(count), "--database-maxmemory", ",".join(f"{number}=16mb" for number in range(count))]


DIMENSIONS = {
    "databases": Dimension(100, lambda count: ["--databases", str(count)], fill_database),
    "quotas": Dimension(100, quota_flags, fill_database),
    "indexes": Dimension(100, lambda count: ["--databases", str(count)],
                         lambda number: [*fill_database(number), ("FT.CREATE", "pages", "PREFIX", 1, "page:", "SCHEMA", "title", "TEXT")]),
    "shards": Dimension(64, lambda count: ["--shards", str(count)]),
    "users": Dimension(100, create=lambda number: [("ACL", "SETUSER", f"user{number}", "on", "nopass", f"~site{number}:*", "+@all")]),
    "subscribers": Dimension(200, create=lambda number: [("SUBSCRIBE", f"channel{number}")], connects=True),
    "patterns": Dimension(200, lambda _: ["--notify-keyspace-events", "KA"], lambda number: [("PSUBSCRIBE", f"site{number}:*")], connects=True),
    "tracked keys": Dimension(10_000, create=lambda number: [("GET", f"tracked:{number}")], prelude=[("HELLO", 3), ("CLIENT", "TRACKING", "ON")]),
    "tracked prefixes": Dimension(200, create=lambda number: [("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", f"site{number}:")], connects=True,
                                  prelude=[("HELLO", 3)]),
    "scripts": Dimension(500, create=lambda number: [("SCRIPT", "LOAD", f"return {number}")]),
    "connections": Dimension(400, create=lambda _: [("PING",)], connects=True),
}


def leader_of(cluster: Cluster) -> Server:
    """A forwarded command costs more, so both clusters are used through the node that leads the most shards."""
    leader: Server = max(cluster.members, key=lambda member: groups.total(groups.metrics(member), "ringfort_worker_shards_led"))
    return leader


@contextlib.contextmanager
def deployed(directory: str, dimension: Dimension, count: int) -> Iterator[Cluster]:
    with running(Cluster.ringfort(directory, 3, [*SETTINGS, *dimension.flags(count)], durability="none")) as cluster, contextlib.ExitStack() as clients:
        leader, commands = leader_of(cluster), [dimension.create(number) for number in range(count)]
        for of_client in commands if dimension.connects else [[command for some in commands for command in some]]:
            client = clients.enter_context(leader.client())
            all_commands = [*dimension.prelude, *of_client]
            for first in range(0, len(all_commands), PIPELINE_COMMANDS):
                check(client.pipeline(all_commands[first:first + PIPELINE_COMMANDS]))
        wait_until_idle(cluster)
        yield cluster


@contextlib.contextmanager
def on_one_core(clusters: list[Cluster]) -> Iterator[None]:
    """Keeps the client and all nodes on one core. In a virtual machine, waking a thread on another core takes three times the CPU time
    of a GET, and the scheduler may place one cluster that way and not the other."""
    allowed = os.sched_getaffinity(0)
    threads = [int(thread) for cluster in clusters for member in cluster.members for thread in os.listdir(f"/proc/{process_of(member).pid}/task")]
    for thread in [0, *threads]:
        # A node's helper thread may have ended.
        with contextlib.suppress(ProcessLookupError):
            os.sched_setaffinity(thread, {min(allowed)})
    try:
        yield
    finally:
        os.sched_setaffinity(0, allowed)


def command_seconds(cluster: Cluster, client: Client, commands: list[Command], seconds: float) -> float:
    """The CPU time of all nodes for one run of the commands."""
    count, before, deadline = 0, cluster.cpu_seconds(), time.monotonic() + seconds
    while time.monotonic() < deadline:
        check(client.pipeline(commands))
        count += 1
    return float(cluster.cpu_seconds() - before) / count


def idle_shares(clusters: list[Cluster], seconds: float) -> list[float]:
    time.sleep(LINGER_SECONDS)
    before = [cluster.cpu_seconds() for cluster in clusters]
    time.sleep(seconds)
    return [(cluster.cpu_seconds() - start) / seconds for cluster, start in zip(clusters, before, strict=True)]


def measure(directory: str, dimension: Dimension, options: argparse.Namespace) -> dict[str, list[float]]:
    """By workload, the figure with the usual number and that with ten times as many."""
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(deployed(directory, dimension, dimension.usual * factor)) for factor in (1, FACTOR)]
        stack.enter_context(on_one_core(clusters))
        clients = [stack.enter_context(leader_of(cluster).client()) for cluster in clusters]
        for client in clients:
            client.call("SELECT", int(client.call("CONFIG", "GET", "databases")[1]) - 1)
        figures = {}
        for name, commands in WORKLOADS.items():
            rounds = [[command_seconds(*pair, commands, options.seconds) for pair in zip(clusters, clients, strict=True)] for _ in range(options.rounds)]
            figures[f"{name}, µs"] = [statistics.median(samples) * 1e6 for samples in zip(*rounds, strict=True)]
        figures["idle, % of a core"] = [share * 100 for share in idle_shares(clusters, options.idle_seconds)]
        return figures


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", nargs="+", choices=DIMENSIONS, default=list(DIMENSIONS), metavar="NAME", help=f"some of: {', '.join(DIMENSIONS)}")
    parser.add_argument("--rounds", type=positive(int), default=7, help="samples per figure (default 7)")
    parser.add_argument("--seconds", type=positive(float), default=0.2, help="per sample (default 0.2)")
    parser.add_argument("--idle-seconds", type=positive(float), default=10.0, help="the time over which idle nodes are measured (default 10)")


def run(options: argparse.Namespace, directory: str) -> int:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    ratio_max, missed = SHORT_RATIO_MAX if options.short else RATIO_MAX, 0
    print_head("number of", "from", "CPU time", "usual", f"{FACTOR} times as many", "ratio", "")
    for name in options.only:
        for workload, (small, large) in measure(directory, DIMENSIONS[name], options).items():
            holds = large <= small * ratio_max
            print_row(name, f"{DIMENSIONS[name].usual:,}", workload, f"{small:.2f}", f"{large:.2f}", f"{large / small:.2f}", verdict(holds))
            missed += not holds
    return missed
