"""What each shortcut of the request path gains against the general path, on three and five nodes, without and with a network delay.

Each row is a workload that its shortcut is meant for, with clients at all nodes. The shortcut is switched on and off in turns (DEBUG SHORTCUT), and the
figures are the medians of the pairs' ratios. A cluster in which no command takes the shortcut gets no row. The target is a gain of 10 % in either
figure, in at least one row of each shortcut. Staged writes need several busy threads, and `scripts/run threads` measures those.
"""

import argparse
import contextlib
import itertools
import random
import selectors
import socket
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import groups
from resp import encode

from harness.cluster import Cluster, balanced, running
from harness.delay_relay import DelayRelay
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row

GAIN_MIN = 1.1
CLIENTS = 48
KEYS = 10_000
VALUE = "x" * 64
REPLY_SECONDS_MAX = 30.0
# Different requests of one row. They are encoded once, so that Python can keep the nodes busy.
REQUESTS = 2_000

Command = Sequence[str | int]


@dataclass(frozen=True)
class Row:
    shortcut: str
    title: str
    pipeline: Callable[[random.Random], list[Command]]
    # The number of lines in a pipeline's replies.
    lines: int
    # The flags of the nodes, if the shortcut needs any.
    flags: tuple[str, ...] = ()
    # By default three and five.
    nodes: int | None = None
    # All clients use the node that leads the most shards.
    is_at_leader: bool = False


def keys(draw: random.Random, count: int, prefix: str = "key", among: int = KEYS) -> list[str]:
    return [f"{prefix}:{number}" for number in draw.sample(range(among), count)]


def gets(draw: random.Random) -> list[Command]:
    return [["GET", key] for key in keys(draw, 16)]


def mix(draw: random.Random) -> list[Command]:
    commands = gets(draw)
    for at in draw.sample(range(16), 2):
        commands[at] = ["SET", commands[at][1], VALUE]
    return commands


def multi(*commands: Command) -> list[Command]:
    return [["MULTI"], *commands, ["EXEC"]]


def script(text: str, declared: list[str], *arguments: str) -> list[Command]:
    return [["EVAL", text, len(declared), *declared, *arguments]]


READ_TWO = "return #redis.call('GET', KEYS[1]) + #redis.call('GET', KEYS[2])"
INCR_ALL = "for _, key in ipairs(KEYS) do redis.call('INCR', key) end return 1"
INCR_FIRST = "for at = 2, #KEYS do redis.call('GET', KEYS[at]) end return redis.call('INCR', KEYS[1])"
INCR_UNDECLARED = "redis.call('INCR', KEYS[1]) return redis.call('INCR', ARGV[1])"
DIVIDED = ("--share-groups", "no")


def mgets(draw: random.Random) -> list[Command]:
    return [["MGET", *keys(draw, 10)] for _ in range(16)]


def multis(draw: random.Random) -> list[Command]:
    return [command for _ in range(16) for command in multi(*(["SET", key, VALUE] for key in keys(draw, 2)))]


def tagged_script(draw: random.Random) -> list[Command]:
    # The comment makes it another script, which has never left its group.
    tag = draw.randrange(KEYS)
    return script(f"{INCR_UNDECLARED} -- tagged", [f"{{{tag}}}a"], f"{{{tag}}}b")


ROWS = [
    Row("local_read", "16 GETs", gets, 32),
    Row("local_keys", "16 MGETs of ten keys", mgets, 16 * 21, DIVIDED, 3),
    Row("local_script", "a script that reads two keys", lambda draw: [["EVAL_RO", READ_TWO, 2, *keys(draw, 2)]], 1),
    Row("batched_read", "16 GETs", gets, 32),
    Row("batched_read", "MGET of ten keys", lambda draw: [["MGET", *keys(draw, 10)]], 21),
    Row("anchored_read", "14 GETs and 2 SETs", mix, 30),
    Row("noop_write", "LPOP of an empty list, at the leader", lambda draw: [["LPOP", *keys(draw, 1, "none")]], 1, nodes=3, is_at_leader=True),
    Row("unpacked_exec", "16 MULTIs with two SETs", multis, 16 * 6, nodes=1),
    Row("confined_script", "a script with an undeclared key of the same hash tag", tagged_script, 1),
    Row("predicted_keys", "a script with an undeclared key", lambda draw: script(INCR_UNDECLARED, keys(draw, 1, "count"), *keys(draw, 1, "count")), 1),
    Row("optimistic", "a script that writes two keys", lambda draw: script(INCR_ALL, keys(draw, 2, "count")), 1),
    Row("optimistic", "a script that writes two keys", lambda draw: script(INCR_ALL, keys(draw, 2, "count")), 1, DIVIDED, 3),
    Row("released_readers", "a script that reads ten keys and writes one", lambda draw: script(INCR_FIRST, keys(draw, 1, "count") + keys(draw, 10)), 1),
    Row("delegated", "MULTI with a key that all share", lambda draw: multi(["SET", *keys(draw, 1), VALUE], ["INCR", "hot"]), 6),
    Row("queued", "MSET of 100 keys", lambda draw: [["MSET", *(it for key in keys(draw, 100) for it in (key, VALUE))]], 1),
]


class Clients:
    """Keeps CLIENTS pipelines in flight, and sends them to the nodes in turn, as a load balancer does."""

    def __init__(self, cluster: Cluster, row: Row, stack: contextlib.ExitStack, seed: int) -> None:
        draw = random.Random(seed)
        self.row = row
        self.requests = itertools.cycle([b"".join(map(encode, row.pipeline(draw))) for _ in range(REQUESTS)])
        self.selector = stack.enter_context(selectors.DefaultSelector())
        members = cluster.members
        if row.is_at_leader:
            members = [max(members, key=lambda it: groups.total(groups.metrics(it), "ringfort_worker_shards_led"))]
        pools = [[stack.enter_context(member.client()).socket for _ in range(CLIENTS)] for member in members]
        for pool in pools:
            for connection in pool:
                self.selector.register(connection, selectors.EVENT_READ, (connection, pool))
        self.pools = itertools.cycle(pools)
        # The lines that each busy connection still expects.
        self.missing: dict[socket.socket, int] = {}

    def run(self, seconds: float) -> int:
        """Returns the number of pipelines."""
        deadline, answered = time.monotonic() + seconds, 0
        while True:
            while len(self.missing) < CLIENTS and time.monotonic() < deadline:
                connection = next(self.pools).pop()
                connection.sendall(next(self.requests))
                self.missing[connection] = self.row.lines
            if not self.missing:
                return answered
            if not (events := self.selector.select(REPLY_SECONDS_MAX)):
                raise Failed(f"{self.row.title}: no reply within {REPLY_SECONDS_MAX:.0f} s")
            answered += sum(self._receive(*event.data) for event, _ in events)

    def _receive(self, connection: socket.socket, pool: list[socket.socket]) -> bool:
        """Returns whether the connection has all its replies."""
        data = connection.recv(1 << 16)
        missing = self.missing.pop(connection, 0) - data.count(b"\n")
        if not data or data.startswith(b"-") or b"\n-" in data or missing < 0:
            raise Failed(f"{self.row.title}: unexpected reply or end of connection: {data[:200]!r}")
        if missing:
            self.missing[connection] = missing
        else:
            pool.append(connection)
        return not missing


def uses(cluster: Cluster, shortcut: str) -> float:
    return float(sum(groups.metrics(member)[f'ringfort_command_paths_total{{path="{shortcut}"}}'] for member in cluster.members))


def measure(cluster: Cluster, clients: Clients, is_on: bool, seconds: float) -> tuple[float, float]:
    """Pipelines per second, and per second of the nodes' CPU time."""
    for member in cluster.members:
        cluster.call(member, "DEBUG", "SHORTCUT", clients.row.shortcut, int(is_on))
    clients.run(seconds / 4)
    started, before = time.monotonic(), cluster.cpu_seconds()
    count = clients.run(seconds)
    return count / (time.monotonic() - started), count / (cluster.cpu_seconds() - before)


def compare(cluster: Cluster, row: Row, options: argparse.Namespace) -> list[float] | None:
    """The rate with the shortcut, and its two gains. None if no command has taken it."""
    with contextlib.ExitStack() as stack:
        clients, before = Clients(cluster, row, stack, options.seed), uses(cluster, row.shortcut)
        measure(cluster, clients, True, options.seconds)
        if uses(cluster, row.shortcut) == before:
            return None
        pairs = [[measure(cluster, clients, is_on, options.seconds) for is_on in (False, True)] for _ in range(options.rounds)]
    return [statistics.median(on[0] for _, on in pairs), *(statistics.median(on[at] / off[at] for off, on in pairs) for at in (0, 1))]


def measure_rows(directory: str, nodes: int, flags: Sequence[str], rows: list[Row], options: argparse.Namespace) -> set[str]:
    """Returns the shortcuts that have reached the target."""
    reached = set()
    for rtt_ms in options.rtt_ms if nodes > 1 else [0]:
        relay = DelayRelay()
        start = balanced if nodes > 1 else Cluster.ringfort
        cluster = start(directory, nodes, ["--enable-debug-command", "yes", *flags], relay=relay.route if rtt_ms else None)
        with relay, running(cluster):
            with cluster.client() as client:
                client.pipeline([["SET", f"key:{number}", VALUE] for number in range(KEYS)])
            relay.set_delay(rtt_ms / 2000)
            for row in rows:
                if figures := compare(cluster, row, options):
                    rate, *gains = figures
                    print_row(row.shortcut, row.title, " ".join([str(nodes), *flags]), f"{rtt_ms:g}", f"{rate:,.0f}", *(f"{it:.2f}" for it in gains))
                    reached |= {row.shortcut} if max(gains) >= GAIN_MIN else set()
    return reached


def add_arguments(parser: argparse.ArgumentParser) -> None:
    names = list(dict.fromkeys(row.shortcut for row in ROWS))
    parser.add_argument("--shortcuts", nargs="+", choices=names, default=names, help="(default all)")
    parser.add_argument("--rtt-ms", nargs="+", type=float, default=[0, 2], help="round trips between nodes (default 0 2)")
    parser.add_argument("--rounds", type=positive(int), default=5, help="pairs per row (default 5)")
    parser.add_argument("--seconds", type=positive(float), default=0.4, help="of each run (default 0.4)")


def run(options: argparse.Namespace, directory: str) -> int:
    by_cluster: dict[tuple[int, tuple[str, ...]], list[Row]] = {}
    for row in ROWS:
        for nodes in ([row.nodes] if row.nodes else [3, 5]) * (row.shortcut in options.shortcuts):
            by_cluster.setdefault((nodes, row.flags), []).append(row)
    print_head("shortcut", "pipeline", "nodes", "round trip, ms", "pipelines per second", "against the general path", "the same per CPU time")
    reached = set().union(*(measure_rows(directory, nodes, flags, rows, options) for (nodes, flags), rows in by_cluster.items()))
    return len(set(options.shortcuts) - reached)
