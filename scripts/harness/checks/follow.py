"""`ringfort import redis://...` replicates from real servers under load and through failures.

Connections break, the importer and a node are killed, and the source restarts. One full sync must suffice, and after --cut-over all data must
be equal: Redis 7 into one node, a Redis Cluster of three masters into one node, and Redis 8.8 into three nodes. Then Valkey 9.1 is
replicated into three nodes while it runs each of its write commands. It takes under a minute.

Needs redis-server 7.0 or newer. Redis 8.8 and Valkey come from conda-forge through micromamba, unless REDIS8_SERVER and VALKEY_SERVER name them.
"""

import argparse
import contextlib
import random
import signal
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from resp import Client, ProtocolError, ReplyError, encode

import server as servers
from harness import tools
from harness.cluster import Cluster, redis_server, running
from harness.errors import Failed
from harness.flags import positive
from harness.load import Load, Steps
from harness.proxy import Proxy
from harness.waiting import wait_until
from harness.workloads import import_data
from harness.workloads.live_import import Import
from harness.workloads.random_writes import SHORT_MS, Words, change, change_field, produce
from harness.workloads.valkey_commands import every_write

WAIT_SECONDS = 60.0
WRITERS = 3
MEASURED_SECONDS = 22
# The first would remove what is to be compared, the second needs cluster mode, and the third is for debugging.
NOT_CALLED = {"flushall", "cluster|flushslot", "pfdebug"}


def write(port: int, newer: Sequence[Callable[[random.Random], list[Words]]], number: int, draw: random.Random) -> Steps:
    """`newer` are writes that not every server knows."""
    while True:
        # The server may be away for a moment.
        with contextlib.suppress(OSError, ProtocolError), Client(port) as client:
            while True:
                words = [word for _ in range(30) for word in change(draw)] + [word for kind in newer for word in kind(draw)]
                errors = [str(reply) for reply in client.pipeline(words) if isinstance(reply, ReplyError)]
                # A transaction that begins while the server loads its dump fails with further errors.
                if errors and not any("LOADING" in error for error in errors):
                    raise Failed(f"the old server says {errors[0]}")
                if number == 0 and draw.random() < 0.002:
                    client.pipeline([["SELECT", "4"], ["SET", "a", "b"], ["FLUSHDB"], ["SET", "c", "d"]])
                    client.call("SELECT", "0")
                yield len(words)
                time.sleep(0.002)
        time.sleep(0.05)
        yield 0


def compare(what: str, old_port: int, new_port: int) -> int:
    with Client(old_port) as old, Client(new_port) as new:
        return import_data.require_equal(what, import_data.contents(old), import_data.contents(new))


def restart_old(old: servers.Server) -> None:
    """As for an upgrade: it writes its dump, and knows its history afterwards."""
    with old.client() as client, contextlib.suppress(ProtocolError, OSError):
        client.call("SHUTDOWN", "SAVE")
    assert old.process is not None
    old.process.wait(WAIT_SECONDS)
    old.start()


def follow(directory: str, name: str, program: str, nodes: list[servers.Server], seed: int) -> None:
    with running(redis_server(directory, name, program)) as old, contextlib.ExitStack() as stack:
        with old.client() as client:
            import_data.fill(client)
            fields, producers = ["HPERSIST", "none", "FIELDS", "1", "f"], ["XADD", "none", "NOMKSTREAM", "IDMP", "ann", "1", "*", "f", "v"]
            newer = [kind for words, kind in ((fields, change_field), (producers, produce)) if not import_data.unknown(client, words)]
        load = stack.enter_context(Load(partial(write, old.port, newer), WRITERS, seed))
        proxy = stack.enter_context(contextlib.closing(Proxy(old.port)))
        command = Import(proxy.port, [node.port for node in nodes], old.directory)
        stack.callback(command.kill)
        command.wait_for("Replicating from")
        for _ in range(3):
            time.sleep(0.7)
            proxy.cut()
        time.sleep(0.5)
        # Both ends of the import, in turn: the command, the old server, and a node.
        command.process.send_signal(signal.SIGKILL)
        command.process.wait()
        command.start()
        command.wait_for("Replicating from", 2)
        restart_old(old)
        time.sleep(1)
        nodes[0].kill()
        time.sleep(1)
        nodes[0].start()
        time.sleep(1)
        written = load.stop()
        said = command.cut_over("--pause", "3")
        # Keys of a moment are gone everywhere then.
        time.sleep(SHORT_MS / 1000 + 0.2)
        keys = compare(name, old.port, nodes[-1].port)
        dumps = old.log_since(0).count("Full resync requested")
        if dumps != 1:
            raise Failed(f"{name} had to send {dumps} dumps:\n{command.said()}")
        print(f"follow: {name}, {len(nodes)} nodes: {keys} keys are equal after {written} writes. {said.splitlines()[0]}", flush=True)


def follow_cluster(directory: str, target: servers.Server) -> None:
    """A Redis Cluster of three masters, by way of one of them."""
    # Redis would take the port 10,000 above its own, which the system may have given to an outgoing connection.
    ports = [str(servers.free_port()) for _ in range(3)]
    clustered = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000", "--cluster-port"]
    masters = [servers.redis(directory, extra=[*clustered, port]) for port in ports]
    command = None
    try:
        for master in masters:
            master.start()
        for number, master in enumerate(masters):
            with master.client() as client:
                client.call("CLUSTER", "ADDSLOTSRANGE", str(number * 5500), str(min(number * 5500 + 5499, 16383)))
                client.call("CLUSTER", "SET-CONFIG-EPOCH", str(number + 1))
                client.call("CLUSTER", "MEET", "127.0.0.1", str(masters[0].port), ports[0])
        wait_until("the Redis Cluster has formed", lambda: all(map(has_joined, masters)), WAIT_SECONDS)
        written = 0
        for first in (0, 1000, 2000):
            # Each master takes the keys that are its own.
            words = [["RPUSH", f"k{number}", "x"] for number in range(first, first + 1500)]
            for master in masters:
                with master.client() as client:
                    written += sum(not isinstance(reply, ReplyError) for reply in client.pipeline(words))
            if not command:
                command = Import(masters[1].port, [target.port], directory)
                command.wait_for("Replicating from")
        if command:
            command.cut_over()
        wanted: import_data.Contents = {}
        for master in masters:
            with master.client() as client:
                wanted |= import_data.contents(client, 1)
        with target.client() as client:
            got = import_data.contents(client)
        if wanted != got or written != 4500:
            raise Failed(f"a Redis Cluster had {len(wanted)} keys after {written} writes, and here are {len(got)}")
        print(f"follow: a Redis Cluster of three masters: {len(got)} keys are equal", flush=True)
    finally:
        if command:
            command.kill()
        for master in masters:
            master.kill()


def write_all_commands(client: Client, prefix: str, own_port: int) -> None:
    """Runs each write command that the server has. MIGRATE sends a key to database 9 of the node at `own_port`, which is emptied again."""
    library = f"#!lua name={prefix}\nserver.register_function('{prefix}', function(keys) return server.call('INCR', keys[1]) end)"
    commands: list[Any] = [*every_write(prefix), ["FUNCTION", "LOAD", library], ["FCALL", prefix, "1", f"{prefix}n"]]
    replies = client.pipeline(commands)
    payload, functions = client.call("DUMP", f"{prefix}h"), client.call("FUNCTION", "DUMP")
    more: list[Any] = [["RESTORE", f"{prefix}h3", "0", payload], ["RESTORE-ASKING", f"{prefix}h4", "0", payload], ["FUNCTION", "DELETE", prefix],
                       ["FUNCTION", "FLUSH"], ["FUNCTION", "RESTORE", functions], ["MIGRATE", "127.0.0.1", str(own_port), f"{prefix}h4", "9", "5000"]]
    replies += client.pipeline(more)
    commands += more
    for words, reply in zip(commands, replies, strict=True):
        if isinstance(reply, ReplyError):
            raise Failed(f"Valkey answers {words[:2]} with {reply}")
    with Client(own_port) as own:
        if own.pipeline([["SELECT", "9"], ["HPEXPIRETIME", f"{prefix}h4", "FIELDS", "1", "e"], ["FLUSHDB"]])[1] == [-2]:
            raise Failed("MIGRATE has not brought the hash")
    called = {"|".join(words[:count]).lower() for words in commands for count in (1, 2)}
    if missing := {name.decode() for name in client.call("ACL", "CAT", "write")} - called - NOT_CALLED:
        raise Failed(f"these write commands were not called: {sorted(missing)}")


def follow_valkey(directory: str, cluster: Cluster) -> None:
    """The first round of commands arrives in the dump, and the others in the stream."""
    # The cluster is read-only during the import, so MIGRATE needs another target.
    with running(redis_server(directory, "valkey", tools.need_valkey())) as old, old.client() as client, running(servers.ringfort(directory)) as other:
        write_all_commands(client, "dumped", other.port)
        command = Import(old.port, [node.port for node in cluster.members], old.directory)
        try:
            command.wait_for("Replicating from")
            write_all_commands(client, "streamed", other.port)
            command.cut_over("--pause", "1")
        finally:
            command.kill()
        print(f"follow: Valkey under every write command: {compare('valkey', old.port, cluster.port)} keys are equal", flush=True)


def has_joined(master: servers.Server) -> bool:
    with master.client() as client:
        return b"cluster_state:ok" in client.call("CLUSTER", "INFO") and bool(client.call("CLUSTER", "NODES").count(b"connected") == 3)


def measure(directory: str, rate: int) -> None:
    """How far behind an import is while a server takes so many writes a second."""
    old, new = servers.redis(directory), servers.ringfort(directory)
    old.start()
    new.start()
    command = Import(old.port, [new.port], old.directory)
    try:
        command.wait_for("Replicating from")
        blocks = [b"".join(encode(["SET", f"key:{random.randrange(1_000_000):012}", "xxx"]) for _ in range(rate // 100)) for _ in range(50)]
        began, sent = time.monotonic(), 0
        with old.client() as client:
            while (elapsed := time.monotonic() - began) < MEASURED_SECONDS:
                while sent < int(elapsed * 100):
                    client.send_raw(blocks[sent % len(blocks)])
                    sent += 1
                    for _ in range(rate // 100):
                        client.read()
                time.sleep(0.001)
        print(f"follow: redis-server took {sent * (rate // 100) / elapsed:,.0f} writes a second")
        command.cut_over()
        print("".join(f"follow:   {line}\n" for line in command.said().splitlines() if "behind" in line), end="")
    finally:
        command.kill()
        old.kill()
        new.kill()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rate", type=positive(int), metavar="WRITES", help="also measure the lag at this many writes per second")


def run(options: argparse.Namespace, directory: str) -> None:
    redis_7, redis_8 = tools.need_redis_server(), tools.need_redis_8()
    with running(servers.ringfort(directory)) as alone:
        follow(directory, "redis", redis_7, [alone], options.seed)
        with alone.client() as client:
            client.call("FLUSHALL")
            client.call("FUNCTION", "FLUSH")
        follow_cluster(directory, alone)
    with running(Cluster.ringfort(directory)) as cluster:
        follow(directory, "redis 8", redis_8, cluster.members, options.seed)
        with Client(cluster.port) as client:
            client.pipeline([["FLUSHALL"], ["FUNCTION", "FLUSH"]])
        follow_valkey(directory, cluster)
    if options.rate:
        measure(directory, options.rate)
    print("follow: every cluster held what its server had")
