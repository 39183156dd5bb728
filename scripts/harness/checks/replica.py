"""Real Redis servers replicate from one node and from three, under random load, broken connections and kills.

Redis 8.8 and Redis 7 must end with equal data. So must `redis-cli --rdb` and `ringfort import`, and a small reader must see each key's changes
in order. It takes two minutes, or under one with --short. Each run has a new seed, unless --seed is given.

Needs redis-server 7.0 or newer, and redis-cli. Redis 8.8 comes from conda-forge through micromamba, unless REDIS8_SERVER names it.
"""

import argparse
import contextlib
import os
import random
import socket
import subprocess
import time
from collections.abc import Sequence
from functools import partial

from resp import Client, ProtocolError, ReplyError, encode

import server as servers
from harness import secured, tools
from harness.cluster import Cluster, redis_server, running
from harness.errors import Failed
from harness.flags import default_to_new_seed
from harness.load import Load, Steps
from harness.proxy import Proxy
from harness.waiting import wait_until
from harness.workloads import import_data, newer_commands
from harness.workloads.import_data import Contents
from harness.workloads.live_import import Import
from harness.workloads.random_writes import change, change_field

WAIT_SECONDS = 60.0
# What a node answers while others are away: the load goes on.
PASSING = ("CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNKNOWN", "LOADING", "UNBLOCKED")
WRITERS = 3


def write(nodes: list[servers.Server], kinds: Sequence[type[newer_commands.Family]], _number: int, draw: random.Random) -> Steps:
    """Writes every type of value, to all nodes."""
    families = [kind(draw) for kind in kinds]
    while True:
        with contextlib.suppress(OSError, ProtocolError), Client(draw.choice(nodes).port, timeout=5) as client:
            for _ in range(200):
                words = [word for _ in range(20) for word in change(draw)] + change_field(draw)
                words += [family.command() for family in families for _ in range(4)]
                for error in (str(reply) for reply in client.pipeline(words) if isinstance(reply, ReplyError)):
                    if "replica" in error and not any(word in error for word in PASSING):
                        raise Failed(f"a node says {error}")
                if draw.random() < 0.01:
                    client.pipeline([["SELECT", "4"], ["SET", "a", "b"], ["FLUSHDB"], ["SET", "c", "d"], ["SELECT", "0"]])
                yield len(words)
                time.sleep(0.002)
        time.sleep(0.05)
        yield 0


def writers(nodes: list[servers.Server], seed: int, kinds: Sequence[type[newer_commands.Family]] = newer_commands.FAMILIES) -> Load:
    return Load(partial(write, nodes, kinds), WRITERS, seed)


def without_news(held: object) -> object:
    """A value as Redis 7 can have it."""
    kind, value, deadline = held if isinstance(held, tuple) else (None, held, None)
    if kind == b"hash" and isinstance(value, tuple):
        return kind, value[0], deadline
    return held


def contents(client: Client, is_old: bool) -> Contents:
    found = import_data.contents(client)
    if not is_old:
        return found
    return {key: without_news(held) for key, held in found.items()}


def compare(what: str, source: servers.Server, mirror: servers.Server, is_old: bool = False) -> int:
    """Both have the same, as soon as the mirror has everything."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        with source.client() as one, mirror.client() as other:
            wanted, got = contents(one, is_old), contents(other, is_old)
        if wanted == got or time.monotonic() > deadline:
            return import_data.require_equal(what, wanted, got)
        time.sleep(0.5)


def told(server: servers.Server, name: str) -> str:
    """A line of INFO replication."""
    with contextlib.suppress(OSError, ProtocolError, ReplyError), server.client() as client:
        lines = client.call("INFO", "replication").decode().splitlines()
        return next((line.split(":", 1)[1] for line in lines if line.startswith(name + ":")), "")
    return ""


def wait_until_up(replica: servers.Server) -> None:
    wait_until(f"{replica.name} follows", lambda: told(replica, "master_link_status") == "up", WAIT_SECONDS, pause_seconds=0.05,
               details=partial(replica.log_tail, 30))


def follow(directory: str, name: str, program: str, nodes: list[servers.Server], seconds: float, seed: int) -> None:
    """A Redis is the replica of the last node, while everything breaks that can."""
    source, is_old = nodes[-1], "8" not in name
    proxy = Proxy(source.port)
    replica = redis_server(directory, name, program, ["--replicaof", "127.0.0.1", str(proxy.port), "--repl-diskless-load", "disabled"])
    with contextlib.closing(proxy), contextlib.ExitStack() as stack:
        with source.client() as client:
            import_data.fill(client)
            if is_old:
                client.call("DEL", "array", *client.call("KEYS", "vectors:*"))
        # Redis 7 gets no stream while there are keys of these types.
        lacked = (newer_commands.Vectors, newer_commands.Arrays) if is_old else ()
        load = stack.enter_context(writers(nodes, seed, [kind for kind in newer_commands.FAMILIES if kind not in lacked]))
        time.sleep(0.3)
        stack.enter_context(running(replica))
        wait_until_up(replica)
        for _ in range(3):
            time.sleep(seconds / 3)
            proxy.cut()
        wait_until_up(replica)
        if len(nodes) > 1:
            # One that leads a third of all shards, and then the one that is followed.
            for node in (nodes[0], source):
                node.kill()
                time.sleep(seconds / 2)
                node.start()
                time.sleep(seconds / 2)
            wait_until_up(replica)
        written = load.stop()
        # Keys of a moment are gone everywhere then.
        time.sleep(1.7)
        keys = compare(f"{name} behind {len(nodes)} nodes, seed {seed}", source, replica, is_old)
        log = replica.log_since(0)
        went_on, anew = log.count("Successful partial resynchronization"), log.count("Full resync from master")
        if not went_on or "CRITICAL" in log:
            lines = [line for line in log.splitlines() if "CRITICAL" in line]
            raise Failed(f"{name} went on {went_on} times, and began anew {anew} times\n" + "\n".join(lines[:5]))
        print(f"replica: {name}, {len(nodes)} nodes: {keys} keys are equal after {written} commands; "
              f"it went on {went_on} times and began anew {anew - 1} times",
              flush=True)


class Reader:
    """Reads the stream as a tool would that wants to hear of changes."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=WAIT_SECONDS)
        self.file = self.socket.makefile("rb")
        self.socket.sendall(encode(["PSYNC", "?", "-1"]))
        if not self._line().startswith(b"+FULLRESYNC"):
            raise Failed("a reader was refused")
        self.file.read(int(self._line()[1:]))

    def _line(self) -> bytes:
        while not (line := self.file.readline().strip()):
            pass
        return line

    def command(self) -> list[bytes]:
        words = []
        for _ in range(int(self._line()[1:])):
            words.append(self.file.read(int(self.file.readline()[1:])))
            self.file.read(2)
        return words


def read_in_order(node: servers.Server) -> None:
    """Each key's changes come in their order."""
    reader, last = Reader(node.port), dict.fromkeys(range(20), 0)
    with node.client() as client:
        for number in range(1, 101):
            client.pipeline([["SET", f"ordered:{key}", str(number)] for key in last])
    while any(number < 100 for number in last.values()):
        name, *words = reader.command()
        if name == b"SET" and words[0].startswith(b"ordered:"):
            key, number = int(words[0].split(b":")[1]), int(words[1])
            if number != last[key] + 1:
                raise Failed(f"of key {key} {number} came after {last[key]}")
            last[key] = number
    reader.socket.close()
    print("replica: a reader got 2,000 changes of 20 keys in their order", flush=True)


def take_files(directory: str, program: str, node: servers.Server) -> None:
    """What redis-cli takes is loaded by a Redis."""
    for option in ("--rdb", "--functions-rdb"):
        loaded = redis_server(directory, "redis 8", program, ["--dbfilename", "taken.rdb"])
        path = os.path.join(loaded.directory, "taken.rdb")
        done = subprocess.run(["redis-cli", "-p", str(node.port), option, path], capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)
        if done.returncode != 0:
            raise Failed(f"redis-cli {option} ended with {done.returncode}: {done.stdout}{done.stderr}")
        with running(loaded):
            if option == "--rdb":
                compare("redis-cli --rdb", node, loaded)
            else:
                with loaded.client() as client, node.client() as other:
                    if client.call("DBSIZE") != 0 or len(client.call("FUNCTION", "LIST")) != len(other.call("FUNCTION", "LIST")):
                        raise Failed("redis-cli --functions-rdb took something else than the functions")
    print("replica: redis-cli takes all data, and functions alone", flush=True)


def follow_by_tls(directory: str, program: str, seed: int) -> None:
    """A Redis is the replica of a node that wants a certificate, and redis-cli takes all data in the same way."""
    certs, port = secured.make_certificates(directory), servers.free_port()
    source = servers.ringfort(directory, extra=secured.server_flags(certs, port))
    words = ["--replicaof", "127.0.0.1", str(port), "--tls-replication", "yes", *secured.file_flags(certs, "client")]
    replica = redis_server(directory, "redis 8", program, words)
    with running(source), contextlib.ExitStack() as stack:
        with source.client() as client:
            import_data.fill(client)
        load = stack.enter_context(writers([source], seed))
        stack.enter_context(running(replica))
        wait_until_up(replica)
        time.sleep(1)
        written = load.stop()
        time.sleep(1.7)
        keys = compare("by TLS", source, replica)
        path = os.path.join(directory, "by_tls.rdb")
        subprocess.run(["redis-cli", "-p", str(port), *secured.client_flags(certs), "--rdb", path], check=True, capture_output=True, timeout=WAIT_SECONDS)
        print(f"replica: by TLS: {keys} keys are equal after {written} commands, and redis-cli takes {os.path.getsize(path)} bytes", flush=True)


def import_from(directory: str, node: servers.Server, seed: int) -> None:
    """A cluster follows another one."""
    with node.client() as client:
        client.call("FLUSHALL")
        import_data.fill(client)
    # An import puts deadlines off by a thousand years while it follows, which some of the others do not bear.
    with running(servers.ringfort(directory)) as target, writers([node], seed, []) as load, contextlib.ExitStack() as stack:
        command = Import(node.port, [target.port], target.directory)
        stack.callback(command.kill)
        command.wait_for("Replicating from")
        time.sleep(1)
        written = load.stop()
        command.cut_over("--pause", "3")
        time.sleep(1.7)
        keys = compare("ringfort import", node, target)
        print(f"replica: ringfort import: {keys} keys are equal after {written} commands", flush=True)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    default_to_new_seed(parser)


def run(options: argparse.Namespace, directory: str) -> None:
    tools.need("redis-cli", "redis-tools")
    redis_7, newest = tools.need_redis_server(), tools.need_redis_8()
    seconds = 1.5 if options.short else 6.0
    with running(servers.ringfort(directory)) as alone:
        follow(directory, "redis 8", newest, [alone], seconds, options.seed)
        follow(directory, "redis 7", redis_7, [alone], seconds, options.seed + 1)
        read_in_order(alone)
        take_files(directory, newest, alone)
        import_from(directory, alone, options.seed + 2)
    follow_by_tls(directory, newest, options.seed + 4)
    with running(Cluster.ringfort(directory)) as cluster:
        follow(directory, "redis 8", newest, cluster.members, seconds, options.seed + 3)
    print("replica: everybody who followed has the same")
