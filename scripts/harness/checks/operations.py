"""An application runs through a rolling restart, and while three nodes grow to six and the first three are removed.

It publishes data sets with SWAPDB and FLUSHDB (alone, in MULTI and in scripts), reads them at another node, pops jobs with a timeout of 1 ms,
searches, calls KEYS, watches a missing key, and keeps memory full with large values. While there are three nodes, it also relies on the order of pipelines
and on an atomic DEL. Any error reply or wrong result fails the run. A subscriber must get every keyspace event once, and a replica on Redis 8.8
must apply every increment once, after a single full sync. A continuous backup must have no gap, and
Redis 8.8 must find one whole data set in what it restores for several moments. It runs once as a store and once as a cache.

--short runs as a cache only, restarts one node, and replaces one. It takes one minute instead of six.
"""

import argparse
import collections
import contextlib
import json
import random
import re
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from resp import Client, ReplyError

import server as servers
from harness import tools
from harness.cluster import Cluster, run_ringfort, running
from harness.errors import Failed
from harness.load import Load, Steps
from harness.report import print_head, print_row, verdict
from harness.waiting import UNAVAILABLE, wait_until
from server import Server

# Only the filler's keys have a TTL.
SETTINGS = ("--maxmemory", "40mb", "--maxmemory-policy", "volatile-lru", "--notify-keyspace-events", "E$", "--serve-replicas", "yes")
PROFILES = {"store": ("everysec", SETTINGS), "cache": ("none", (*SETTINGS, "--profile", "cache"))}
LIVE, NEXT = 1, 2
PRICES = [f"price:{number}" for number in range(40)]
PUBLISH = f"""redis.call('SELECT', {NEXT}) redis.call('FLUSHDB') for _, key in ipairs(KEYS) do redis.call('SET', key, ARGV[1]) end
              redis.call('SWAPDB', {LIVE}, {NEXT}) redis.call('SELECT', {LIVE}) return redis.call('DBSIZE')"""
FLAGS = [f"flag:{number}" for number in range(8)]
DOCUMENTS = 5000
PAGE_BYTES, PAGES = 20_000, 2500
WAIT_SECONDS_MAX = 1.0
STEP_SECONDS_MAX = 240
RESTORED_MOMENTS = 4

Command = Sequence[str | bytes | int]


class Application:
    def __init__(self, nodes: list[Server]) -> None:
        self.works = (self.publish, self.read, self.pop_job, self.fill, self.search, self.lock, self.set_flags, self.read_flags, self.count)
        self.counted = 0
        self.nodes = nodes
        self.in_use: dict[int, Server] = {}
        self.started = self.published = 0
        self.longest_wait = 0.0

    def client(self, number: int, draw: random.Random) -> Steps:
        try:
            while True:
                nodes = self.nodes
                node = self.in_use[number] = nodes[number % len(nodes)]
                with node.client() as client:
                    while self.nodes is nodes:
                        self.works[number](client, draw)
                        time.sleep(0.02)
                        yield 1
        except UNAVAILABLE as error:
            raise Failed(f"{self.works[number].__name__}: {error}") from error
        finally:
            del self.in_use[number]

    def move_to(self, nodes: Sequence[Server]) -> None:
        """As a load balancer would."""
        self.nodes = list(nodes)
        wait_until("the clients have moved", lambda: all(node in nodes for node in list(self.in_use.values())), 60)

    def ask(self, client: Client, *commands: Command) -> Any:
        """The last reply of a pipeline."""
        began = time.monotonic()
        replies = client.pipeline(commands)
        waited = time.monotonic() - began
        self.longest_wait = max(self.longest_wait, waited)
        if waited > WAIT_SECONDS_MAX:
            print(f"{time.strftime('%T', time.gmtime())}: {commands[-1][0]!s} has waited for {waited:.2f} s", file=sys.stderr)
        for command, reply in zip(commands, replies, strict=True):
            if any(isinstance(part, ReplyError) for part in (reply if isinstance(reply, list) else [reply])):
                raise Failed(f"{command[0]!s}: {reply!r}")
        return replies[-1]

    def publish(self, client: Client, draw: random.Random) -> None:
        self.started += 1
        pairs: list[str | int] = [word for key in PRICES for word in (key, str(self.started))]
        commands: list[Command] = [("SELECT", NEXT), ("FLUSHDB",), ("MSET", *pairs), ("SWAPDB", LIVE, NEXT), ("SELECT", LIVE), ("DBSIZE",)]
        match draw.randrange(3):
            case 0:
                size = self.ask(client, *commands)
            case 1:
                size = self.ask(client, ("MULTI",), *commands, ("EXEC",))[-1]
            case _:
                size = self.ask(client, ("EVAL", PUBLISH, len(PRICES), *PRICES, self.started))
        if size != len(PRICES):
            raise Failed(f"DBSIZE is {size} after data set {self.started}")
        self.published = self.started

    def read(self, client: Client, _draw: random.Random) -> None:
        oldest = self.published
        prices = self.ask(client, ("SELECT", LIVE), ("MGET", *PRICES))
        check_data_set(prices, oldest, self.started, "a reader")
        names = self.ask(client, ("MULTI",), ("KEYS", "price:*"), ("EXEC",))[0]
        if len(set(names)) != len(PRICES):
            raise Failed(f"KEYS in MULTI has found {len(set(names))} prices")

    def search(self, client: Client, draw: random.Random) -> None:
        key, mark = f"doc:{draw.randrange(DOCUMENTS)}", DOCUMENTS + draw.getrandbits(48)
        found = self.ask(client, ("HSET", key, "mark", mark), ("FT.SEARCH", "docs", f"@mark:[{mark} {mark}]", "NOCONTENT"))
        total = self.ask(client, ("FT.SEARCH", "docs", "*", "LIMIT", 0, 0))
        if (found, total) != ([1, key.encode()], [DOCUMENTS]):
            raise Failed(f"the search for {key} has found {found}, among {total} documents")

    def lock(self, client: Client, draw: random.Random) -> None:
        key = f"lock:{draw.getrandbits(32)}"
        self.ask(client, ("WATCH", key))
        time.sleep(0.1)
        if self.ask(client, ("MULTI",), ("SET", key, 1), ("DEL", key), ("EXEC",)) is None:
            raise Failed("WATCH has aborted a transaction, although its key is unchanged")

    def set_flags(self, client: Client, _draw: random.Random) -> None:
        self.ask(client, *(("SET", key, 1) for key in FLAGS))
        self.ask(client, ("DEL", *FLAGS))

    def read_flags(self, client: Client, _draw: random.Random) -> None:
        for _ in range(10):
            are_missing = [flag is None for flag in self.ask(client, ("MGET", *FLAGS))]
            if are_missing != sorted(are_missing):
                raise Failed(f"a pipeline was reordered, or a DEL was not atomic: {are_missing}")

    def count(self, client: Client, _draw: random.Random) -> None:
        """Each counter is incremented once."""
        self.ask(client, *(("INCR", f"count:{self.counted + number}") for number in range(4)))
        self.counted += 4

    def pop_job(self, client: Client, draw: random.Random) -> None:
        queue, other = (f"queue:{number}" for number in draw.sample(range(50), 2))
        self.ask(client, ("MULTI",), ("LPUSH", queue, "job"), ("DEL", other), ("EXEC",))
        for pop in (("BLMOVE", queue, other, "RIGHT", "LEFT", "0.001"), ("BRPOP", other, "0.001")):
            if self.ask(client, pop) is None:
                raise Failed(f"{pop[0]} has timed out beside a job")

    def fill(self, client: Client, draw: random.Random) -> None:
        self.ask(client, ("SET", f"page:{draw.getrandbits(32)}", draw.randbytes(PAGE_BYTES), "EX", 3600))


def check_data_set(prices: list[bytes | None], oldest: int, newest: int, who: str) -> None:
    versions = {int(price or 0) for price in prices}
    if len(versions) != 1 or not oldest <= min(versions) <= newest:
        raise Failed(f"{who} has the data sets {sorted(versions)}, instead of one from {oldest} to {newest}")


def http(node: Server) -> str:
    return f"{node.host}:{node.http_port}"


def get(node: Server, path: str) -> bytes:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{http(node)}{path}", timeout=10) as response:
        return bytes(response.read())


def settle(nodes: Sequence[Server]) -> None:
    """Waits until no replica moves, and three nodes have one group again."""
    def is_settled() -> bool:
        for node in nodes:
            get(node, "/readyz?caught-up")
        view = json.loads(get(nodes[-1], "/v1/cluster"))
        return not view["problems"] and not any(view["moves"].values()) and (view["groups"] == 1) == (len(nodes) == 3)

    wait_until("the cluster has settled", is_settled, STEP_SECONDS_MAX, pause_seconds=0.5, retry_on=UNAVAILABLE)


def redis(directory: Path, *flags: str) -> Server:
    directory.mkdir(exist_ok=True)
    port = servers.free_port()
    return Server("redis", tools.need_redis_8(), ["--port", str(port), "--save", "", "--dir", str(directory), *flags], str(directory), port)


@contextlib.contextmanager
def observed(node: Server, application: Application, directory: str) -> Iterator[None]:
    """A subscriber and a Redis replica at a node that stays up miss no increment of the block."""
    replica = redis(Path(tempfile.mkdtemp(dir=directory)), "--replicaof", node.host, str(node.port))
    with running(replica), replica.client() as copy, node.client() as subscriber:
        def stream_id() -> list[bytes]:
            return re.findall(rb"(?s)master_link_status:up.*master_replid:(\w+)", copy.call("INFO", "replication"))

        wait_until("the replica has loaded its copy", stream_id, STEP_SECONDS_MAX, retry_on=UNAVAILABLE)
        subscriber.call("SUBSCRIBE", "__keyevent@0__:incrby", "end")
        first_id, first = stream_id(), application.counted + 4
        yield
        keys = [b"count:%d" % number for number in range(first, application.counted)]
        wait_until("the replica has each increment once", lambda: set(copy.call("MGET", *keys)) == {b"1"}, 30, retry_on=UNAVAILABLE)
        if stream_id() != first_id:
            raise Failed("the replica has needed another full sync")
        time.sleep(1)
        with node.client() as client:
            client.call("PUBLISH", "end", "end")
        events = collections.Counter(iter(lambda: subscriber.read()[2], b"end"))
        if wrong := {key: events[key] for key in keys if events[key] != 1}:
            raise Failed(f"keyspace events were lost or repeated: {wrong}")


def operate(cluster: Cluster, application: Application, added: Sequence[Server], directory: str) -> None:
    """Restarts, and later removes, as many nodes as it adds."""
    nodes = list(cluster.members)
    leaving = nodes[:len(added)]
    for node in leaving:
        application.move_to([other for other in nodes if other is not node])
        with observed(application.nodes[-1], application, directory):
            node.stop()
            node.start()
            settle(nodes)
    with observed(nodes[-1], application, directory):
        for node in added:
            cluster.members.append(node)
            node.start()
        nodes += added
        settle(nodes)
    with observed(nodes[-1], application, directory):
        for node in leaving:
            nodes.remove(node)
            application.move_to(nodes)
            run_ringfort("node", "remove", f"{node.host}:{node.port}", "--http", http(nodes[-1]), seconds=STEP_SECONDS_MAX)
        settle(nodes)


@contextlib.contextmanager
def continuous_backup(vault: str, nodes: Sequence[Server]) -> Iterator[None]:
    """Its log covers the whole block, without a gap."""
    def spans() -> list[dict[str, int]]:
        return list(json.loads(run_ringfort("backup", "list", vault, "--no-check", "-o", "json").stdout)["spans"])

    words = [servers.ringfort_binary(), "backup", vault, "--follow", "--http", ",".join(map(http, nodes))]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, env=servers.clean_environment()) as process:
        try:
            wait_until("the first backup is complete", spans, STEP_SECONDS_MAX, pause_seconds=0.5, retry_on=(Failed,))
            yield
            ended_ms = time.time() * 1000
            wait_until("the backup has caught up", lambda: spans()[-1]["until_ms"] > ended_ms, 60, pause_seconds=0.5)
            if len(spans()) > 1:
                raise Failed(f"the backup has a gap: {spans()}")
        finally:
            process.terminate()


def restored_prices(vault: str, directory: Path, moment: float) -> list[bytes | None]:
    directory.mkdir(exist_ok=True)
    run_ringfort("restore", vault, "--at", str(int(moment * 1000)), "--as-rdb", str(directory / "dump.rdb"), "--accept-data-loss")
    with running(redis(directory)) as server, server.client() as client:
        client.call("SELECT", LIVE)
        return list(client.call("MGET", *PRICES))


def run_profile(profile: str, options: argparse.Namespace, directory: str) -> float:
    """Returns the longest wait."""
    (durability, flags), vault, draw = PROFILES[profile], f"{directory}/backup-{profile}", random.Random(options.seed)
    with running(Cluster.ringfort(directory, 3, flags, durability=durability)) as cluster:
        join = cluster.join_flags()
        added = [servers.ringfort(directory, durability, extra=[*flags, *join]) for _ in range(1 if options.short else 3)]
        application, history = Application(list(cluster.members)), []
        with cluster.client() as client:
            application.ask(client, ("FT.CREATE", "docs", "PREFIX", 1, "doc:", "SCHEMA", "mark", "NUMERIC"))
            application.ask(client, *(("HSET", f"doc:{number}", "mark", number) for number in range(DOCUMENTS)))
            for _ in range(PAGES):
                application.fill(client, draw)
            application.publish(client, draw)

        def note_progress(_number: int, _draw: random.Random) -> Steps:
            while True:
                history.append((time.time(), application.published))
                time.sleep(1)
                yield 0

        with continuous_backup(vault, [*cluster.members, *added]), Load(note_progress, 1, 0), Load(application.client, len(application.works), options.seed):
            operate(cluster, application, added, directory)
    # A restore moves its cut so that no transaction is split.
    for at in [*draw.sample(range(2, len(history) - 2), RESTORED_MOMENTS - 1), len(history) - 2]:
        prices = restored_prices(vault, Path(directory, "restored"), history[at][0])
        check_data_set(prices, history[at - 1][1] - 1, history[at + 1][1] + 1, f"the restore to {history[at][0]:.3f}")
    print_row(profile, f"{application.published:,}", f"{application.longest_wait:.2f} s", verdict(application.longest_wait <= WAIT_SECONDS_MAX))
    return application.longest_wait


def run(options: argparse.Namespace, directory: str) -> int:
    print_head("profile", "data sets published", "longest wait", "")
    return sum(run_profile(profile, options, directory) > WAIT_SECONDS_MAX for profile in (["cache"] if options.short else PROFILES))
