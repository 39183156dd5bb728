"""Real Redis servers replicate from one node and from three, under random load, broken connections and kills.

Redis 8.8 and Redis 7 must end with equal data. So must `redis-cli --rdb` and `ringfort import`, and a small reader must see each key's changes
in order. --short takes under a minute. Each run has a new seed, unless --seed is given.

Needs redis-server 7.0 or newer, and redis-cli. Redis 8.8 comes from conda-forge through micromamba, unless REDIS8_SERVER names it.
"""

import argparse
import contextlib
import os
import random
import socket
import subprocess
import threading
import time

import groups
from resp import Client, ProtocolError, ReplyError, encode

import server as servers
from harness import secured, tools
from harness.errors import Failed
from harness.flags import default_to_new_seed
from harness.proxy import Proxy
from harness.workloads import import_data, newer_commands
from harness.workloads.live_import import Import
from harness.workloads.random_writes import change, change_field

WAIT_SECONDS = 60.0
# What a node answers while others are away: the load goes on.
PASSING = ("CLUSTERDOWN", "TRYAGAIN", "BUSY", "UNKNOWN", "LOADING")
WRITERS = 3
Contents = dict[tuple[int, bytes], object]


class Load:
    """Clients that write everything that there is, to all nodes."""

    def __init__(self, nodes: list[servers.Server], seed: int, families: list[type[newer_commands.Family]] = newer_commands.FAMILIES) -> None:
        self.nodes = nodes
        self.families = families
        self.is_stopped = False
        self.commands = 0
        self.threads = [threading.Thread(target=self._write, args=(random.Random(seed * WRITERS + writer),)) for writer in range(WRITERS)]
        for thread in self.threads:
            thread.start()

    def _write(self, draw: random.Random) -> None:
        families = [family(draw) for family in self.families]
        while not self.is_stopped:
            with contextlib.suppress(OSError, ProtocolError), Client(draw.choice(self.nodes).port, timeout=5) as client:
                for _ in range(200):
                    words = [word for _ in range(20) for word in change(draw)] + change_field(draw)
                    words += [family.command() for family in families for _ in range(4)]
                    for reply in client.pipeline(words):
                        if isinstance(reply, ReplyError) and "replica" in str(reply):
                            raise Failed(f"a node says {reply}")
                    self.commands += len(words)
                    if draw.random() < 0.01:
                        client.pipeline([["SELECT", "4"], ["SET", "a", "b"], ["FLUSHDB"], ["SET", "c", "d"], ["SELECT", "0"]])
                    if self.is_stopped:
                        return
                    time.sleep(0.002)
            time.sleep(0.05)

    def stop(self) -> int:
        self.is_stopped = True
        for thread in self.threads:
            thread.join()
        return self.commands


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
    return {key: without_news(held) for key, held in found.items() if not (isinstance(held, tuple) and held[0] in (b"vectorset", b"array"))}


def compare(what: str, source: servers.Server, mirror: servers.Server, is_old: bool = False) -> int:
    """Both have the same, as soon as the mirror has everything."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        with source.client() as one, mirror.client() as other:
            wanted, got = contents(one, is_old), contents(other, is_old)
        different = [key for key in {*wanted, *got} if wanted.get(key) != got.get(key)]
        if not different:
            return len(wanted)
        if time.monotonic() > deadline:
            break
        time.sleep(0.5)
    for place in sorted(different)[:8]:
        one, other = repr(wanted.get(place)), repr(got.get(place))
        common = next((at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), min(len(one), len(other)))
        at = max(0, common - 100)
        print(f"  {place}, from byte {at}\n    wanted {one[at:at + 300]}\n    got    {other[at:at + 300]}")
    raise Failed(f"{what}: {len(different)} of {len(wanted)} keys differ")


def told(server: servers.Server, name: str) -> str:
    """A line of INFO replication."""
    with contextlib.suppress(OSError, ProtocolError, ReplyError), server.client() as client:
        lines = client.call("INFO", "replication").decode().splitlines()
        return next((line.split(":", 1)[1] for line in lines if line.startswith(name + ":")), "")
    return ""


def wait_until_up(replica: servers.Server) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while told(replica, "master_link_status") != "up":
        if time.monotonic() > deadline:
            raise Failed(f"{replica.name} does not follow:\n{replica.log_tail(30)}")
        time.sleep(0.05)


def follow(directory: str, name: str, program: str, nodes: list[servers.Server], seconds: float, seed: int) -> None:
    """A Redis is the replica of the last node, while everything breaks that can."""
    source, is_old = nodes[-1], "8" not in name
    proxy = Proxy(source.port)
    replica = servers.redis(directory, extra=["--replicaof", "127.0.0.1", str(proxy.port), "--repl-diskless-load", "disabled"])
    replica.name, replica.binary = name, program
    load = None
    try:
        with source.client() as client:
            import_data.fill(client)
        load = Load(nodes, seed)
        time.sleep(0.3)
        replica.start()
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
    finally:
        if load:
            load.stop()
        proxy.close()
        replica.kill()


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
        loaded = servers.redis(directory, extra=["--dbfilename", "taken.rdb"])
        loaded.binary = program
        path = os.path.join(loaded.directory, "taken.rdb")
        done = subprocess.run(["redis-cli", "-p", str(node.port), option, path], capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)
        if done.returncode != 0:
            raise Failed(f"redis-cli {option} ended with {done.returncode}: {done.stdout}{done.stderr}")
        try:
            loaded.start()
            if option == "--rdb":
                compare("redis-cli --rdb", node, loaded)
            else:
                with loaded.client() as client, node.client() as other:
                    if client.call("DBSIZE") != 0 or len(client.call("FUNCTION", "LIST")) != len(other.call("FUNCTION", "LIST")):
                        raise Failed("redis-cli --functions-rdb took something else than the functions")
        finally:
            loaded.kill()
    print("replica: redis-cli takes all data, and functions alone", flush=True)


def follow_by_tls(directory: str, program: str, seed: int) -> None:
    """A Redis is the replica of a node that wants a certificate, and redis-cli takes all data in the same way."""
    certs, port = secured.make_certificates(directory), servers.free_port()
    source = servers.ringfort(directory, extra=secured.server_flags(certs, port))
    words = ["--replicaof", "127.0.0.1", str(port), "--tls-replication", "yes", *secured.file_flags(certs, "client")]
    replica = servers.redis(directory, extra=words)
    replica.binary = program
    load = None
    try:
        source.start()
        with source.client() as client:
            import_data.fill(client)
        load = Load([source], seed)
        replica.start()
        wait_until_up(replica)
        time.sleep(1)
        written = load.stop()
        time.sleep(1.7)
        keys = compare("by TLS", source, replica)
        path = os.path.join(directory, "by_tls.rdb")
        subprocess.run(["redis-cli", "-p", str(port), *secured.client_flags(certs), "--rdb", path], check=True, capture_output=True, timeout=WAIT_SECONDS)
        print(f"replica: by TLS: {keys} keys are equal after {written} commands, and redis-cli takes {os.path.getsize(path)} bytes", flush=True)
    finally:
        if load:
            load.stop()
        replica.kill()
        source.kill()


def import_from(directory: str, node: servers.Server, seed: int) -> None:
    """A cluster follows another one."""
    target = servers.ringfort(directory)
    target.start()
    with node.client() as client:
        client.call("FLUSHALL")
        import_data.fill(client)
    # An import puts deadlines off by a thousand years while it follows, which some of the others do not bear.
    load, command = Load([node], seed, []), Import(node.port, [target.port], target.directory)
    try:
        command.wait_for("Replicating from")
        time.sleep(1)
        written = load.stop()
        command.cut_over("--pause", "3")
        time.sleep(1.7)
        keys = compare("ringfort import", node, target)
        print(f"replica: ringfort import: {keys} keys are equal after {written} commands", flush=True)
    finally:
        load.stop()
        command.kill()
        target.kill()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    default_to_new_seed(parser)


def run(options: argparse.Namespace, directory: str) -> None:
    tools.need("redis-cli", "redis-tools")
    redis_7, newest = tools.need_redis_server(), tools.need_redis_8()
    seconds = 1.5 if options.short else 6.0
    alone, together = servers.ringfort(directory), groups.plain(groups.ringfort_cluster(directory, 3))
    try:
        alone.start()
        follow(directory, "redis 8", newest, [alone], seconds, options.seed)
        follow(directory, "redis 7", redis_7, [alone], seconds, options.seed + 1)
        read_in_order(alone)
        take_files(directory, newest, alone)
        import_from(directory, alone, options.seed + 2)
        alone.kill()
        follow_by_tls(directory, newest, options.seed + 4)
        together.start()
        follow(directory, "redis 8", newest, together.members, seconds, options.seed + 3)
    finally:
        alone.kill()
        for node in together.members:
            node.kill()
    print("replica: everybody who followed has the same")
