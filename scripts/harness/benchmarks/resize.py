"""What it costs to resize a full cache from three nodes to four, six, nine and seven, against the plan and the least possible.

The cache is filled at three, four and six nodes, so every later layout has room for all keys. `--zones` spreads the nodes over three zones, and
fills the cache only at three and six nodes. The figures are copies, evictions, changed masters and groups. It takes four minutes.
"""

import argparse
import collections
import itertools
import os
import re
import time
from dataclasses import dataclass

import operator_api
from fault_nodes import SLOTS

import server as servers
from harness.cluster import Cluster, run_ringfort, running
from harness.report import print_head, print_row, verdict
from harness.waiting import wait_until
from server import Server

SIZES = (4, 6, 9, 7)
MAXMEMORY_BYTES = 16 << 20
FLAGS = ["--profile", "cache", "--maxmemory", str(MAXMEMORY_BYTES)]
VALUE_BYTES = 2000
# Joins begin after five seconds at rest.
STABLE_SECONDS = 10
SETTLE_SECONDS_MAX = 300
# Leader transfers consider the load of this many past seconds, so a fill would delay them.
LOAD_WINDOW_SECONDS = 30
LIMITS = {"copies / plan": 1.1, "copies / least": 1.5, "keys evicted, %": 1.0, "new masters / least": 1.25,
          "groups per node": 2.0, "busiest leader / mean": 1.25}


@dataclass
class Shape:
    # Each a shard and a node.
    replicas: set[tuple[int, str]]
    # By shard, its group and leader.
    groups: list[tuple[int, str]]
    # By slot, the port of its master.
    masters: list[int]
    is_moving: bool


class Resizing:
    def __init__(self, directory: str, has_zones: bool) -> None:
        self.directory, self.zones = directory, itertools.cycle("abc") if has_zones else None
        self.cluster = Cluster.ringfort(directory, 3, FLAGS, durability="none")
        self.first, self.keys = self.cluster.members[0], itertools.count()
        self.http = ["--http", f"{self.first.host}:{self.first.http_port}"]
        for member in self.cluster.members:
            self.give_zone(member)

    def give_zone(self, member: Server) -> None:
        member.arguments += ["--zone", next(self.zones)] if self.zones else []

    def fill(self) -> None:
        with self.cluster.client() as client:
            for _ in range(len(self.cluster.members) * MAXMEMORY_BYTES // 3 // VALUE_BYTES // 100):
                client.pipeline([("SET", f"key:{next(self.keys)}", os.urandom(VALUE_BYTES)) for _ in range(100)])
        time.sleep(LOAD_WINDOW_SECONDS - STABLE_SECONDS)

    def shape(self) -> Shape:
        view, shards = (operator_api.call(self.first, "GET", path) for path in ("/v1/cluster", "/v1/shards"))
        ranges = self.cluster.call(self.first, "CLUSTER", "SLOTS", port=self.first.cluster_port)
        return Shape({(it["shard"], replica["node"]) for it in shards for replica in it["replicas"]}, [(it["group"], it["leader"]) for it in shards],
                     [master[1] for first, last, master, *_ in ranges for _ in range(first, last + 1)], any(view["moves"].values()) or "layout_change" in view)

    def settle(self, shape: Shape, nodes: int) -> tuple[Shape, int]:
        """Returns the final shape, and the number of replicas that were created on the way."""
        copies, changed = 0, time.monotonic()

        def is_stable() -> bool:
            nonlocal shape, copies, changed
            before, shape = shape, self.shape()
            copies += len(shape.replicas - before.replicas)
            if shape != before or shape.is_moving or len({node for _, node in shape.replicas}) != nodes:
                changed = time.monotonic()
            return time.monotonic() - changed > STABLE_SECONDS

        wait_until(f"{nodes} nodes are at rest", is_stable, SETTLE_SECONDS_MAX, pause_seconds=0.2, retry_on=(operator_api.Refused,))
        return shape, copies

    def begin(self, nodes: int) -> int | None:
        """Returns the copies of the plan, if there is one for the whole change."""
        members = self.cluster.members
        if nodes < len(members):
            for member in members[nodes:]:
                run_ringfort("node", "drain", f"{member.host}:{member.port}", "--no-wait", *self.http)
            return None
        plan = re.search(r"(\d+) replicas", run_ringfort("plan", "add", "--count", str(nodes - len(members)), *self.http).stdout)
        join = self.cluster.join_flags()
        while len(members) < nodes:
            members.append(servers.ringfort(self.directory, "none", extra=[*FLAGS, *join]))
            self.give_zone(members[-1])
            members[-1].spawn()
        return int(plan[1]) if plan and not self.zones else None

    def step(self, nodes: int) -> list[float | None]:
        """The figures in the order of LIMITS."""
        count = len(self.cluster.members)
        before, _ = self.settle(self.shape(), count)
        keys, planned = self.cluster.call(self.first, "DBSIZE"), self.begin(nodes)
        after, copies = self.settle(before, nodes)
        held_before, held_after = (collections.Counter(node for _, node in it.replicas) for it in (before, after))
        least_slots = SLOTS * (nodes - count) / nodes if nodes > count else sum(it not in after.masters for it in before.masters)
        led = collections.Counter(leader for _, leader in after.groups)
        return [planned and copies / planned, copies / (held_after - held_before).total(), 100 - 100 * self.cluster.call(self.first, "DBSIZE") / keys,
                sum(old != new for old, new in zip(before.masters, after.masters, strict=True)) / least_slots, len(dict(after.groups)) / nodes,
                max(led.values()) * nodes / led.total()]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--zones", action="store_true", help="spread the nodes over three zones")


def run(options: argparse.Namespace, directory: str) -> int:
    resizing, misses = Resizing(directory, options.zones), 0
    with running(resizing.cluster):
        print_head("nodes", *LIMITS, "")
        for before, nodes in itertools.pairwise((3, *SIZES)):
            if before in (3, 6) or (before == 4 and not options.zones):
                resizing.fill()
            figures = resizing.step(nodes)
            holds = all(figure is None or figure <= limit for figure, limit in zip(figures, LIMITS.values(), strict=True))
            print_row(f"{before} to {nodes}", *("" if it is None else f"{it:.2f}" for it in figures), verdict(holds))
            misses += not holds
    return misses
