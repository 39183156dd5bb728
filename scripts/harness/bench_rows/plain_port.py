"""The rows of `scripts/run bench` for plain clients: three nodes through their plain ports, against Redis 8.8 with two replicas."""

import contextlib
import csv
import itertools
import os
import random
import select
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Protocol

import groups
from resp import encode

import server as servers
from harness import tools
from harness.cluster import Cluster, running
from harness.errors import Failed

CLIENTS = 50
KEYS = 100_000
VALUE = b"x" * 64
NODES = 3
WRITE_SHARE = 0.1
# As in YCSB.
ZIPF_EXPONENT = 0.99
# The mix repeats after this many commands.
MIX_COMMANDS = 320_000
GATHER_SECONDS_MAX = 30
RUN_SECONDS_MAX = 300
REPLY_SECONDS_MAX = 30


@dataclass(frozen=True)
class Row:
    workload: str
    is_spread: bool
    pipeline: int
    limit: float | None

    def title(self) -> str:
        what = "90 % GET and 10 % SET, Zipf keys" if self.workload == "mix" else self.workload.upper()
        return f"plain port, {what}, clients {'spread' if self.is_spread else 'at one node'}, pipeline {self.pipeline}"


ROWS = {
    f"{workload}-{'spread' if is_spread else 'one'}-{pipeline}": Row(workload, is_spread, pipeline, limit)
    for workload, is_spread, limits in [
        ("get", False, (1.0, 0.9)),
        ("get", True, (1.0, 0.9)),
        ("set", False, (1.2, 0.7)),
        ("set", True, (None, None)),
        ("mix", True, (1.2, 1.0)),
    ]
    for pipeline, limit in zip((1, 16), limits, strict=True)
}


class AddRow(Protocol):
    def __call__(self, what: str, unit: str, redis: list[float], ringfort: list[float], limit: float | None, *, note: str) -> None: ...


def run(directory: str, names: Sequence[str], rounds: int, seconds: float, add_row: AddRow) -> None:
    """Measures the named rows. One run on either server takes about `seconds`."""
    program = tools.redis_8()
    if not program:
        sys.exit("bench: the rows for the plain port need Redis 8.8; name its redis-server in REDIS8_SERVER")
    redis = Cluster.redis(directory, program, NODES - 1)
    try:
        with running(redis):
            for name in names:
                # The mix expects these values, and a row of SETs replaces them.
                _fill(redis)
                # A new cluster, so that no row inherits the leaders or the leases of another.
                with running(Cluster.ringfort(directory, NODES)) as cluster:
                    _fill(cluster)
                    groups.wait_until_spread(cluster)
                    _measure(ROWS[name], redis, cluster, rounds, seconds, add_row)
    except (Failed, servers.StartError, OSError) as error:
        sys.exit(f"bench: {error}")


def gather_leaders(cluster: Cluster, write: Callable[[], object]) -> None:
    """Repeats `write`, which writes through the first node, until that node leads every shard."""
    with cluster.client() as client:
        if client.call("CONFIG", "GET", "leaders-follow-writes")[1:] != [b"yes"]:
            return
    deadline = time.monotonic() + GATHER_SECONDS_MAX
    while True:
        figures = groups.metrics(cluster.members[0])
        if figures["ringfort_shards_led"] == figures["ringfort_shards_voting"]:
            return
        if time.monotonic() > deadline:
            sys.exit(f"bench: the leaders did not follow the writes within {GATHER_SECONDS_MAX} s")
        write()


def _measure(row: Row, redis: Cluster, cluster: Cluster, rounds: int, seconds: float, add_row: AddRow) -> None:
    send = _Mix(row.pipeline).send if row.workload == "mix" else _Benchmark(row).send
    nodes = NODES if row.is_spread else 1
    ours = _Side(cluster, [member.port for member in cluster.members[:nodes]], send)
    theirs = _Side(redis, [redis.port] * nodes, send)
    for side in (theirs, ours):
        side.warm_up(row.pipeline, seconds)
    for number in range(rounds):
        for side in (theirs, ours)[:: -1 if number % 2 else 1]:
            # Before every run, because the leaders spread again if Redis' turn is long.
            if side is ours and row.workload == "set" and not row.is_spread:
                gather_leaders(cluster, lambda: ours.run(ours.requests // 2))
            side.sample()
    note = f"{median(theirs.rates):,.0f}, {median(ours.rates):,.0f}"
    add_row(row.title(), "CPU us/op", theirs.cpu_us, ours.cpu_us, row.limit, note=note)


class _Side:
    """One of the two deployments, and its samples. `send` takes ports and a number of commands, and returns how many were answered."""

    def __init__(self, group: Cluster, ports: list[int], send: Callable[[list[int], int], int]) -> None:
        self.group = group
        self.ports = ports
        self.send = send
        self.requests = 0
        self.cpu_us: list[float] = []
        self.rates: list[float] = []

    def run(self, requests: int) -> tuple[float, float]:
        """Returns commands per second, and microseconds of CPU time per command."""
        started, before = time.monotonic(), self.group.cpu_seconds()
        answered = self.send(self.ports, requests)
        return answered / (time.monotonic() - started), (self.group.cpu_seconds() - before) * 1e6 / answered

    def warm_up(self, pipeline: int, seconds: float) -> None:
        """Also finds the number of commands that takes `seconds`."""
        rate, _ = self.run(100 * CLIENTS * pipeline)
        rate, _ = self.run(int(rate * seconds / 2))
        self.requests = int(rate * seconds)

    def sample(self) -> None:
        rate, cpu_us = self.run(self.requests)
        self.rates.append(rate)
        self.cpu_us.append(cpu_us)


def _key(number: int) -> bytes:
    """As redis-benchmark names its keys."""
    return b"key:%012d" % number


def _fill(group: Cluster) -> None:
    """Writes every key. A cluster gets them through all nodes in turn, so that its leaders stay where they are."""
    members = group.members if group.name == "ringfort" else group.members[:1]
    with contextlib.ExitStack() as stack:
        clients = itertools.cycle([stack.enter_context(member.client()) for member in members])
        for first, client in zip(range(0, KEYS, 1000), clients, strict=False):
            replies = client.pipeline([["SET", _key(number), VALUE] for number in range(first, first + 1000)])
            if errors := [reply for reply in replies if isinstance(reply, Exception)]:
                raise Failed(f"{group.name} answered a SET with {errors[0]}")


class _Benchmark:
    """GET or SET of uniformly drawn keys, from one redis-benchmark per port."""

    def __init__(self, row: Row) -> None:
        self.pipeline = row.pipeline
        self.command = [os.environ.get("REDIS_BENCHMARK", "redis-benchmark"), "--csv", "-t", row.workload, "-P", str(row.pipeline),
                        "-d", str(len(VALUE)), "-r", str(KEYS)]

    def send(self, ports: list[int], requests: int) -> int:
        each = max(requests // len(ports) // self.pipeline, CLIENTS) * self.pipeline
        with contextlib.ExitStack() as stack:
            runs = []
            for number, port in enumerate(ports):
                command = [*self.command, "-p", str(port), "-c", str(len(range(number, CLIENTS, len(ports)))), "-n", str(each)]
                process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
                runs.append(stack.enter_context(process))
                stack.callback(process.kill)
            for process in runs:
                try:
                    output, _ = process.communicate(timeout=RUN_SECONDS_MAX)
                except subprocess.TimeoutExpired:
                    raise Failed(f"redis-benchmark did not end within {RUN_SECONDS_MAX} s") from None
                results = [line for line in csv.reader(output.splitlines()) if len(line) > 1 and line[0] in ("GET", "SET")]
                if process.returncode != 0 or len(results) != 1:
                    raise Failed(f"redis-benchmark ended with {process.returncode}:\n{output}")
        return each * len(ports)


class _Mix:
    """GET and SET of Zipf-distributed keys, which redis-benchmark cannot send.

    Every key always has the same value, so requests and replies are encoded once, and Python can keep a server busy.
    """

    def __init__(self, pipeline: int) -> None:
        draw = random.Random(1)
        keys = draw.choices(range(KEYS), [rank**-ZIPF_EXPONENT for rank in range(1, KEYS + 1)], k=MIX_COMMANDS)
        found = b"$%d\r\n%s\r\n" % (len(VALUE), VALUE)
        commands = [(encode(["SET", _key(key), VALUE]), b"+OK\r\n") if draw.random() < WRITE_SHARE else (encode(["GET", _key(key)]), found) for key in keys]
        batches = (commands[first:first + pipeline] for first in range(0, MIX_COMMANDS, pipeline))
        self.pipeline = pipeline
        self.batches = itertools.cycle([(b"".join(sent for sent, _ in batch), b"".join(reply for _, reply in batch)) for batch in batches])

    def send(self, ports: list[int], requests: int) -> int:
        total = max(requests // self.pipeline, CLIENTS)
        sockets: dict[int, socket.socket] = {}
        # By file descriptor: the part of the replies that has not arrived yet.
        awaited: dict[int, bytes] = {}
        with contextlib.ExitStack() as stack:
            poll = stack.enter_context(select.epoll())
            for number in range(CLIENTS):
                client = stack.enter_context(socket.create_connection((servers.Server.host, ports[number % len(ports)])))
                client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sockets[client.fileno()] = client
                poll.register(client, select.EPOLLIN)
                request, awaited[client.fileno()] = next(self.batches)
                client.sendall(request)
            sent, answered = CLIENTS, 0
            while answered < total:
                if not (ready := poll.poll(REPLY_SECONDS_MAX)):
                    raise Failed(f"no reply within {REPLY_SECONDS_MAX} s")
                for descriptor, _ in ready:
                    client = sockets[descriptor]
                    data, expected = client.recv(4096), awaited[descriptor]
                    if not data or not expected.startswith(data):
                        raise Failed(f"a client of the mix received {data[:200]!r} instead of {expected[:200]!r}")
                    awaited[descriptor] = expected[len(data):]
                    if len(data) < len(expected):
                        continue
                    answered += 1
                    if sent < total:
                        request, awaited[descriptor] = next(self.batches)
                        client.sendall(request)
                        sent += 1
        return total * self.pipeline
