"""Shards split online, and the cluster then balances.

Parts:
  grow    3 nodes and 4 shards grow to 12 nodes under load from plain and cluster clients, with kills
  large   a shard of 1 GiB on three nodes is split under load: errors, longest wait, peak memory
  tags    hash tags with Zipf-distributed sizes on five nodes: the fullest node against the mean

Lasting errors, lost writes and histories that are not linearizable always fail the run. Waits, memory, shares and transient errors are targets.
--short uses little data, grows to four nodes only, and leaves out tags. Each run has a new seed, unless --seed is given.

large needs 5 GB of memory and 10 GB of disk. grow and large need cargo, unless ELASTIC_LOAD names the load.
"""

import argparse
import contextlib
import http.client
import os
import random
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import fault_load
import fault_nodes
import history
import operator_api
from elastic_load import Load
from resp import ProtocolError, ReplyError

import server as servers
from harness import shard_split, tools
from harness.cluster import Cluster
from harness.errors import Failed, UsageError
from harness.flags import default_to_new_seed, positive
from harness.report import print_head, print_row, verdict

MIB = 1 << 20
VALUE_BYTES = 1024
SHARDS_PER_NODE = 4
TAGS = 200

WAIT_MS_MAX = 100.0
MEMORY_GROWTH_MAX = 0.10
FULLEST_MAX = 1.15
# How far a node may be from the mean. With four shards per node, one leader more or less is a quarter.
DATA_TOLERANCE = 0.25
LEADS_TOLERANCE = 0.5

# The answer of GET /v1/cluster.
View = dict[str, Any]


class Scale(NamedTuple):
    nodes: int
    grow_mib: int
    large_mib: int
    tags_mib: int
    rate: int
    # How long a state must last to count as steady, and how long the load runs around a split.
    calm_seconds: float


FULL = Scale(nodes=12, grow_mib=256, large_mib=1024, tags_mib=512, rate=3000, calm_seconds=10.0)
SHORT = Scale(nodes=4, grow_mib=8, large_mib=16, tags_mib=32, rate=500, calm_seconds=0.5)


class Run:
    def __init__(self, options: argparse.Namespace, directory: str) -> None:
        self.options = options
        self.scale: Scale = options.scale
        self.directory = directory
        self.load_program = "" if options.parts == ["tags"] else tools.elastic_load()
        self.random = random.Random(options.seed)
        self.began = time.monotonic()
        self.rows: list[tuple[str, ...]] = []
        self.missed = 0

    def say(self, text: str) -> None:
        print(f"splits: {time.monotonic() - self.began:6.1f} s  {text}", flush=True)

    def figure(self, what: str, value: str, target: str, holds: bool) -> None:
        self.rows.append((what, value, target, verdict(holds)))
        self.missed += not holds

    def require_none(self, what: str, faults: list[str]) -> None:
        """A figure that no machine is too slow for."""
        self.figure(what, str(len(faults)), "0", not faults)
        if faults:
            raise Failed(f"{what}: " + "\n  ".join(faults[:10]))

    @contextlib.contextmanager
    def cluster(self, name: str, nodes: int, shards: int, *flags: str) -> Iterator[Cluster]:
        directory = os.path.join(self.directory, name)
        cluster = fault_nodes.cluster_of(directory, nodes, shards=shards, wal=("16mb", "256mb"), more=flags)
        try:
            cluster.start()
            if not self.settle(cluster, 0.0):
                raise Failed(f"the cluster did not form: {describe(cluster)}")
            yield cluster
            panics = [line for node in cluster.members for line in node.log_since(0).splitlines() if "panicked" in line]
            if panics:
                raise Failed(f"a node panicked: {panics[0]}")
        finally:
            fault_nodes.close(cluster)

    @contextlib.contextmanager
    def cluster_client(self, cluster: Cluster, mib: int) -> Iterator[Load]:
        """Fills the cluster and keeps an even load on it."""
        ports = [f"127.0.0.1:{node.cluster_port}" for node in cluster.members]
        load = Load(self.load_program, os.path.dirname(cluster.directory), ports, seed=self.options.seed, keys=mib * MIB // VALUE_BYTES,
                    value_bytes=VALUE_BYTES, get_per_mille=500, connections=4)
        try:
            load.ask("fill")
            self.say(f"{mib} MiB are written")
            load.order(f"open {self.scale.rate}")
            yield load
        finally:
            load.kill()

    def settle(self, cluster: Cluster, calm_seconds: float, goal: Callable[[View], bool] = lambda _: True) -> View | None:
        """Waits until the cluster is fully replicated, has reached the goal, and has not changed for a while. None if that takes too long."""
        deadline = time.monotonic() + self.options.settle_seconds
        epoch, since = None, 0.0
        while time.monotonic() < deadline:
            view = view_of(cluster)
            if view is None or not is_calm(view, len(cluster.members)) or not goal(view):
                epoch = None
            elif view["epoch"] != epoch:
                epoch, since = view["epoch"], time.monotonic()
            elif time.monotonic() - since >= calm_seconds:
                return view
            time.sleep(0.1)
        return None

    def settle_near(self, cluster: Cluster, goal: Callable[[View], bool]) -> View:
        """Like `settle`, but a goal that is missed is left to the figures. The short form does not wait for it."""
        view = None if self.options.short else self.settle(cluster, self.scale.calm_seconds, goal)
        view = view or self.settle(cluster, self.scale.calm_seconds)
        if view is None:
            raise Failed(f"the cluster does not come to rest: {describe(cluster)}")
        return view

    def judge(self, part: str, load: Load, plain: dict[str, list[Any]]) -> None:
        """Reads the cluster client's keys back, and checks its histories and those of plain clients."""
        checked = load.ask("check")
        self.require_none(f"{part}: acknowledged writes lost", checked["examples"] if checked["lost"] else [])
        histories = {**plain, **{f"shared:{key}": operations for key, operations in load.quit().items()}}
        verdicts = zip(histories, history.judge_all(histories.values()), strict=True)
        bad = ["\n".join(history.described(key, histories[key], it)) if it.good is False else f"{key}: {it.why}" for key, it in verdicts if not it.good]
        self.say(f"{sum(map(len, histories.values())):,} operations on {len(histories):,} keys are judged")
        self.require_none(f"{part}: keys that are not linearizable", bad)


def view_of(cluster: Cluster) -> View | None:
    try:
        view: View = operator_api.of_any(cluster.members, "GET", "/v1/cluster")
    except (OSError, http.client.HTTPException, operator_api.Refused):
        return None
    return view


def is_calm(view: View, nodes: int) -> bool:
    is_moving = view["moves"]["copying"] + view["moves"]["waiting"] > 0 or "splitting" in view
    return [node["state"] for node in view["nodes"]] == ["up"] * nodes and view["shards_short"] == 0 and not is_moving


def describe(cluster: Cluster) -> str:
    _, out, err = operator_api.command(cluster.members, ["status"], 30)
    return f"\n{out}{err}"


def against_mean(view: View, field: str) -> tuple[float, float]:
    """The lowest and the highest node's figure, as multiples of the mean."""
    values = [node[field] for node in view["nodes"]]
    mean = statistics.mean(values) or 1
    return min(values) / mean, max(values) / mean


def is_within(view: View, field: str, tolerance: float) -> bool:
    return all(abs(ratio - 1) <= tolerance for ratio in against_mean(view, field))


def grow(run: Run) -> None:
    with run.cluster("grow", 3, 4) as cluster, run.cluster_client(cluster, run.scale.grow_mib) as load:
        plain = fault_load.Load(cluster.members, 4, run.options.seed, pause_seconds=0.01)
        plain.start()
        try:
            load.ask("phase growth")
            while len(cluster.members) < run.scale.nodes:
                add_nodes_and_kill_one(run, cluster, min(3, run.scale.nodes - len(cluster.members)))
            view = run.settle_near(cluster, lambda it: is_within(it, "leads", LEADS_TOLERANCE) and is_within(it, "data_bytes", DATA_TOLERANCE))
            felt = load.ask("phase end")
        finally:
            plain.stop()
        run.say(f"at rest with {view['shards']} shards; the cluster client retried {felt['retried']}, and plain clients saw {plain.counts()}")
        for what, field, tolerance in (("leaders", "leads", LEADS_TOLERANCE), ("data", "data_bytes", DATA_TOLERANCE)):
            low, high = against_mean(view, field)
            run.figure(f"grow: {what} per node against the mean, {len(cluster.members)} nodes and {view['shards']} shards", f"{low:.2f} to {high:.2f}",
                       f"{1 - tolerance:.2f} to {1 + tolerance:.2f}", is_within(view, field, tolerance))
        errors = [text for worker in plain.workers for text in (worker.fault, *worker.unexpected) if text]
        errors += ["the cluster client gave up on a command"] * felt["gave_up"]
        errors += filter(None, (fault_load.read_back(plain.pool, cluster.members[at], 1000 + at, 60) for at in (0, len(cluster.members) - 1)))
        run.require_none("grow: errors that a retry does not cure", errors)
        run.judge("grow", load, {key.name: key.history for key in plain.pool.keys()})  # noqa: SIM118  # A pool is not a dict.


def add_nodes_and_kill_one(run: Run, cluster: Cluster, count: int) -> None:
    """The kill comes while shards are splitting and moving."""
    added = [fault_nodes.add(cluster) for _ in range(count)]
    for node in added:
        node.spawn()
    for node in added:
        node.wait_ready()
    time.sleep(run.random.uniform(0.0, 1.0))
    victim = run.random.choice(cluster.members)
    victim.kill()
    run.say(f"{len(cluster.members)} nodes; {victim.name} is killed")
    time.sleep(run.random.uniform(0.2, 0.2 + run.scale.calm_seconds / 2))
    victim.start()
    if not run.settle(cluster, 0.0, lambda view: bool(view["shards"] >= SHARDS_PER_NODE * len(cluster.members))):
        raise Failed(f"the cluster does not get its shards: {describe(cluster)}")


class Observer(threading.Thread):
    """A plain client of one node, which also watches that node's resident memory."""

    def __init__(self, node: servers.Server) -> None:
        super().__init__(daemon=True)
        self.node = node
        self.stopped = threading.Event()
        self.errors: list[str] = []
        self.wrong_replies: list[str] = []
        self.wait_seconds_max = 0.0
        self.rss_before = self.rss_max = node.rss_bytes()

    def run(self) -> None:
        try:
            with self.node.client(timeout=30.0) as client:
                count = 0
                while not self.stopped.wait(0.002):
                    key, began = f"observer:{self.node.name}:{count % 64}", time.monotonic()
                    replies = client.pipeline([("INCR", key), ("GET", key)])
                    self.wait_seconds_max = max(self.wait_seconds_max, time.monotonic() - began)
                    if any(isinstance(reply, ReplyError) for reply in replies):
                        raise Failed(f"{key}: {replies}")
                    if replies != [count // 64 + 1, b"%d" % (count // 64 + 1)]:
                        self.wrong_replies.append(f"{key}, round {count // 64 + 1}: {replies}")
                    self.rss_max = max(self.rss_max, self.node.rss_bytes())
                    count += 1
        except (Failed, OSError, ProtocolError, servers.StartError) as error:
            self.errors.append(f"{self.node.name}: {error}")


def large(run: Run) -> None:
    # Further splits would follow, because three nodes need three shards.
    with run.cluster("large", 3, 1, "--auto-split", "no") as cluster, run.cluster_client(cluster, run.scale.large_mib) as load:
        time.sleep(run.scale.calm_seconds)
        load.ask("phase before")
        time.sleep(run.scale.calm_seconds)
        observers = [Observer(node) for node in cluster.members]
        before = load.ask("phase split")
        for observer in observers:
            observer.start()
        try:
            run.say(shard_split.split(cluster.members, 0, None, run.options.settle_seconds))
            # Both halves now write their snapshots.
            time.sleep(2 * run.scale.calm_seconds)
            felt = load.ask("phase end")
        finally:
            for observer in observers:
                observer.stopped.set()
                observer.join()
        wait_ms = max(felt["max_us"] / 1000, *(1000 * it.wait_seconds_max for it in observers))
        run.figure(f"large: longest wait, {run.scale.large_mib} MiB", f"{wait_ms:.0f} ms ({before['max_us'] / 1000:.0f} ms before)",
                   f"{WAIT_MS_MAX:.0f} ms", wait_ms <= WAIT_MS_MAX)
        growth = max(it.rss_max / it.rss_before - 1 for it in observers)
        run.figure("large: peak resident memory against before", f"{growth:+.1%}", f"{MEMORY_GROWTH_MAX:+.0%}", growth <= MEMORY_GROWTH_MAX)
        # MOVED is how a cluster client learns of a new leader.
        errors = [f"the cluster client got {word}" for word, count in felt["retried"].items() if word != "MOVED" for _ in range(count)]
        errors += [error for it in observers for error in it.errors]
        run.figure("large: errors", f"{len(errors)} ({errors[0]})" if errors else "0", "0", not errors)
        wrong = [reply for it in observers for reply in it.wrong_replies]
        run.require_none("large: wrong replies, and commands given up", wrong + ["the cluster client gave up on a command"] * felt["gave_up"])
        run.judge("large", load, {})


def tags(run: Run) -> None:
    with run.cluster("tags", 5, 64) as cluster:
        value = b"x" * (8 * VALUE_BYTES)
        largest = run.scale.tags_mib * MIB / len(value) / sum(1 / rank for rank in range(1, TAGS + 1))
        names = [f"tenant-{run.random.getrandbits(32):x}" for _ in range(TAGS)]
        keys = [f"{{{name}}}:{number}" for rank, name in enumerate(names, 1) for number in range(max(1, round(largest / rank)))]
        run.random.shuffle(keys)
        with cluster.members[0].client(timeout=60.0) as client:
            replies = [reply for at in range(0, len(keys), 64) for reply in client.pipeline([("SET", key, value) for key in keys[at:at + 64]])]
            run.say(f"{len(keys):,} keys with {TAGS} hash tags are written")
            view = run.settle_near(cluster, lambda it: against_mean(it, "data_bytes")[1] <= FULLEST_MAX)
            found = client.call("DBSIZE")
        run.say(f"at rest:{describe(cluster)}")
        fullest = against_mean(view, "data_bytes")[1]
        run.figure(f"tags: fullest node against the mean, {view['shards']} shards", f"{fullest:.2f}", f"{FULLEST_MAX:.2f}", fullest <= FULLEST_MAX)
        errors = [str(reply) for reply in replies if isinstance(reply, ReplyError)]
        run.require_none("tags: errors and lost keys", errors + ([] if found == len(keys) else [f"{found} of {len(keys)} keys are left"]))


PARTS = {"grow": grow, "large": large, "tags": tags}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    default_to_new_seed(parser)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; by default all")
    parser.add_argument("--nodes", type=int, choices=range(4, 65), metavar="N", help=f"the size that `grow` reaches (default {FULL.nodes})")
    parser.add_argument("--mib", type=int, choices=range(1, 1 << 16), metavar="N", help="the data of each part, in MiB")
    parser.add_argument("--rate", type=int, choices=range(1, 1 << 20), metavar="N", help=f"commands per second of the cluster client (default {FULL.rate})")
    parser.add_argument("--settle-seconds", type=positive(float), default=300.0, help="bound for each wait for the cluster")


def run(options: argparse.Namespace, directory: str) -> int:
    if unknown := set(options.parts) - set(PARTS):
        raise UsageError(f"there is no part {unknown.pop()}")
    options.parts = options.parts or (["grow", "large"] if options.short else list(PARTS))
    given = {"nodes": options.nodes, "rate": options.rate, "grow_mib": options.mib, "large_mib": options.mib, "tags_mib": options.mib}
    options.scale = (SHORT if options.short else FULL)._replace(**{name: value for name, value in given.items() if value})
    print(f"splits: seed {options.seed}", flush=True)
    state = Run(options, directory)
    try:
        for name in dict.fromkeys(options.parts):
            PARTS[name](state)
    finally:
        print_head("figure", "measured", "target", "")
        for row in state.rows:
            print_row(*row)
    return state.missed
