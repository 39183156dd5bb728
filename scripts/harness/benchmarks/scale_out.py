"""Capacity by the number of nodes, on both ports, beside Redis behind nutcracker and Redis Cluster.

Capacity is the number of commands per second of CPU time on the busiest host, less its idle CPU time: the throughput with one core per node.
Each host has 48 connections that send in rounds. All processes share one core and do not preempt each other, so each finds its requests waiting,
as it would when saturated. Every reply is checked. The mix has one SET in ten. MGET and MSET have ten keys, with a common hash tag only on the
cluster port. Before each port is measured, SETs run until the leaders have settled.

The clusters have 3 to 12 nodes, and are founded at that size or grown to it. Needs nutcracker and Redis 8.8.
"""

import argparse
import contextlib
import os
import random
import shlex
import socket
import statistics
import time
from collections import defaultdict
from collections.abc import Sequence
from functools import cache

from fault_nodes import slot
from resp import encode

from harness.cluster import Cluster, process_of, running
from harness.errors import Failed
from harness.report import print_head, print_row
from harness.workloads import sharded_servers
from harness.workloads.sharded_servers import Deployment, grow, settle

SHORT_DEFAULTS = {"nodes": [3, 4], "rows": ["get", "mget"], "runs": 1}
ROWS = ["get", "set", "mix", "mget", "mset"]
CONNECTIONS_PER_HOST = 48
TAGS, KEYS_PER_TAG = 3000, 10
WARM_UP_SECONDS = 0.4
REDIRECTIONS_MAX = 5
# The CPU time of one run, for each host.
RUN_SECONDS = 0.015
# The least capacity against three nodes, by pipeline depth and nodes. With pipelines, it applies only to GET.
GROWTH_MIN = {(1, 6): 1.7, (1, 12): 3.0, (16, 6): 1.2, (16, 12): 2.0}

# The slot of its first key, the request, and the expected reply.
Call = tuple[int, bytes, bytes]
# The port, the row and the pipeline depth.
Case = tuple[str, str, int]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", type=int, nargs="+", choices=range(3, 17), metavar="N", default=[3, 4, 5, 6, 9, 12], help="the cluster sizes")
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=ROWS)
    parser.add_argument("--ports", nargs="+", choices=["plain", "cluster"], default=["plain", "cluster"])
    parser.add_argument("--runs", type=int, choices=range(1, 100), metavar="N", default=5, help="runs for each median")
    parser.add_argument("--value-bytes", type=int, default=64)
    parser.add_argument("--grow", action="store_true", help="add nodes to one cluster, instead of founding one of each size")
    parser.add_argument("--no-peers", action="store_true", help="measure only ringfort")
    parser.add_argument("--durability", default="everysec")
    parser.add_argument("--flags", type=shlex.split, default=[], help="further flags for each node")


@cache
def calls_of(row: str, is_clustered: bool, value_bytes: int) -> list[Call]:
    value, draw = b"v" * value_bytes, random.Random(0)
    found = b"$%d\r\n%s\r\n" % (value_bytes, value)
    keys = [(int(slot(str(it // KEYS_PER_TAG))), f"{{{it // KEYS_PER_TAG}}}:{it}" if is_clustered else f"key:{it}") for it in range(TAGS * KEYS_PER_TAG)]
    if row in ("mget", "mset"):
        groups = [keys[at:at + KEYS_PER_TAG] if is_clustered else draw.sample(keys, KEYS_PER_TAG) for at in range(0, len(keys), KEYS_PER_TAG)]
        if row == "mget":
            return [(it[0][0], encode(["MGET", *(key for _, key in it)]), b"*%d\r\n" % len(it) + found * len(it)) for it in groups]
        return [(it[0][0], encode(["MSET", *(word for _, key in it for word in (key, value))]), b"+OK\r\n") for it in groups]
    writes = {"get": 0, "mix": 0.1, "set": 1}[row]
    return [(at, encode(["SET", key, value]), b"+OK\r\n") if draw.random() < writes else (at, encode(["GET", key]), found) for at, key in keys]


class Redirected(Failed):
    """The slot map has changed during a measurement."""


class Clients(contextlib.ExitStack):
    """The connections to one deployment. Cluster clients have as many to a master as its slots are worth."""

    def __init__(self, deployment: Deployment, value_bytes: int) -> None:
        super().__init__()
        self.deployment, self.value_bytes = deployment, value_bytes
        self.masters = deployment.port_of_slots() if deployment.is_clustered else []
        self.calls: dict[int, list[Call]] = {}
        ports, count = sorted(self.masters or deployment.ports), CONNECTIONS_PER_HOST * len(deployment.ports)
        ports = [ports[at * len(ports) // count] for at in range(count)]
        self.sockets = [(port, self.enter_context(socket.create_connection(("127.0.0.1", port), timeout=60))) for port in ports]

    def choose(self, row: str) -> None:
        calls = calls_of(row, self.deployment.is_clustered, self.value_bytes)
        self.calls = {port: [it for it in calls if self.masters[it[0]] == port] if self.masters else calls for port in self.deployment.ports}

    def fill(self) -> None:
        self.choose("set")
        for port, connection in dict(self.sockets if self.masters else self.sockets[:1]).items():
            for at in range(0, len(self.calls[port]), 1000):
                exchange([(connection, self.calls[port][at:at + 1000])])

    def round(self, depth: int = 1) -> int:
        exchange([(connection, random.choices(self.calls[port], k=depth)) for port, connection in self.sockets])
        return depth * len(self.sockets)

    def cpu_seconds(self) -> list[float]:
        # The id of a process's CPU clock, as clock_getcpuclockid(3) computes it. /proc counts only hundredths of a second.
        return [sum(time.clock_gettime(~process_of(it).pid << 3 | 2) for it in host) for host in self.deployment.hosts]

    def idle_rates(self) -> list[float]:
        before = self.cpu_seconds()
        time.sleep(1)
        return [now - then for now, then in zip(self.cpu_seconds(), before, strict=True)]

    def seconds_per_command(self, depth: int, idle_rates: Sequence[float]) -> list[float]:
        before, began, commands = self.cpu_seconds(), time.monotonic(), 0
        while sum(after := self.cpu_seconds()) - sum(before) < RUN_SECONDS * len(before):
            commands += self.round(depth)
        elapsed = time.monotonic() - began
        return [(now - then - idle * elapsed) / commands for now, then, idle in zip(after, before, idle_rates, strict=True)]


def exchange(pipelines: Sequence[tuple[socket.socket, Sequence[Call]]]) -> None:
    for connection, request in [(connection, b"".join(it[1] for it in calls)) for connection, calls in pipelines]:
        connection.sendall(request)
    for connection, calls in pipelines:
        expected = b"".join(it[2] for it in calls)
        while expected:
            received = connection.recv(len(expected))
            if b"-M" in received:
                raise Redirected("the slot map keeps changing")
            if not received or not expected.startswith(received):
                raise Failed(f"a wrong reply to {calls[0][1][:60]!r} or a later command: {received[max(0, received.find(b'-')):][:200]!r}")
            expected = expected[len(received):]


def measure(deployments: Sequence[Deployment], port: str, options: argparse.Namespace) -> dict[Case, list[float]]:
    for _ in range(REDIRECTIONS_MAX):
        try:
            return measure_once(deployments, port, options)
        except Redirected:
            print(f"the slot map has changed; replicas settled after {settle(deployments[0].cluster, is_final=False)[1]:.0f} s")
    return measure_once(deployments, port, options)


def measure_once(deployments: Sequence[Deployment], port: str, options: argparse.Namespace) -> dict[Case, list[float]]:
    """The capacity of each deployment, of which the first is ringfort. They take turns."""
    capacities = {}
    with contextlib.ExitStack() as stack:
        sides = [stack.enter_context(Clients(it, options.value_bytes)) for it in deployments]
        for side in sides:
            side.fill()
        groups, seconds = settle(deployments[0].cluster, sides[0].round)
        print(f"{len(deployments[0].hosts)} nodes, {port} port: {groups} groups, leaders settled after {seconds:.0f} s")
        time.sleep(1)
        idle = {side: side.idle_rates() for side in sides}
        for row in options.rows:
            for side in sides:
                side.choose(row)
            for depth in (1, 16):
                until = time.monotonic() + WARM_UP_SECONDS
                while time.monotonic() < until:
                    for side in sides:
                        side.round(depth)
                runs = [[side.seconds_per_command(depth, idle[side]) for side in sides] for _ in range(options.runs)]
                capacities[port, row, depth] = [1 / max(map(statistics.median, zip(*own, strict=True))) for own in zip(*runs, strict=True)]
    return capacities


def misses(case: Case, by_nodes: dict[int, list[float]]) -> list[str]:
    (port, row, depth), found, previous = case, [], 0.0
    least = {"mset": 1.0}.get(row, 1.2) if port == "plain" else {"get": 1.0, "mget": 1.0}.get(row, 0.8)
    for nodes, (own, *peer) in by_nodes.items():
        if peer and own < least * peer[0]:
            found.append(f"peer at {nodes}")
        if port == "plain" and row in ("get", "set", "mix"):
            if own < previous:
                found.append(f"step to {nodes}")
            if 3 in by_nodes and (depth == 1 or row == "get") and own < GROWTH_MIN.get((depth, nodes), 0) * by_nodes[3][0]:
                found.append(f"growth to {nodes}")
        previous = own
    return found


def run(options: argparse.Namespace, directory: str) -> int:
    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[-1:])
    os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
    random.seed(options.seed)
    results: dict[Case, dict[int, list[float]]] = defaultdict(dict)
    all_sizes = sorted(set(options.nodes))
    for sizes in [all_sizes] if options.grow else [[it] for it in all_sizes]:
        founders = Cluster.ringfort(directory, sizes[0], options.flags, durability=options.durability).members
        with running(Cluster(founders)) as cluster:
            for nodes in sizes:
                grow(cluster, directory, nodes, options.flags, options.durability)
                print(f"{nodes} nodes: replicas settled after {settle(cluster, is_final=options.grow)[1]:.0f} s")
                for port in options.ports:
                    peers = [] if options.no_peers else [sharded_servers.redis(directory, nodes, port == "cluster")]
                    with running(peers[0].cluster) if peers else contextlib.nullcontext():
                        for case, capacities in measure([sharded_servers.ringfort(cluster, port == "cluster"), *peers], port, options).items():
                            results[case][nodes] = capacities
    print("\nThousands of commands per second, and the ratio to the peer")
    print_head("port", "command", "pipeline", *(f"{it} nodes" for it in all_sizes), "missed")
    for case, by_nodes in results.items():
        cells = (f"{own / 1000:,.0f}" + "".join(f" ({own / it:.1f})" for it in peer) for own, *peer in by_nodes.values())
        print_row(*map(str, case), *cells, ", ".join(misses(case, by_nodes)))
    return sum(len(misses(*it)) for it in results.items())
