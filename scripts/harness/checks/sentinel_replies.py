"""A Sentinel port answers like a sentinel of Redis 8.8, command by command.

Both deployments have a master, two replicas, passwords and host names. Replies are compared in RESP2 and RESP3, without the values that differ
between any two deployments. So are ROLE and INFO at the data ports, and the events when a replica hangs and resumes. One
difference is accepted: INFO has no `io-thread` for a replica.

Needs micromamba, unless REDIS8_SERVER is set.
"""

import argparse
import contextlib
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from resp import Client, ReplyError

import server as servers
from harness import tools
from harness.cluster import Cluster, process_of, redis_server, running
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_until

PASSWORD = "secret"
QUERIES = [f"SENTINEL {query} {name}" for query in ("get-master-addr-by-name", "master", "replicas", "slaves", "sentinels", "ckquorum")
           for name in ("mymaster", "other", "")]
CLIENT = ["SETNAME app", "GETNAME", "SETINFO lib-name test", "NO-EVICT ON", "NO-EVICT MAYBE", "CACHING YES", "TRACKING ON OPTIN", "CACHING YES", "GETREDIR",
          "TRACKINGINFO", "TRACKING ON BCAST", "TRACKING OFF"]
BEFORE_LOGIN = ["PING", "SENTINEL masters", "HELLO 3", "AUTH wrong", f"AUTH default {PASSWORD}"]
COMMANDS = [*QUERIES, *(f"CLIENT {words}" for words in CLIENT), "SENTINEL masters", "SENTINEL myid", "SENTINEL reset other", "SENTINEL failover other",
            "SENTINEL", "SENTINEL nothing", "PING", "PING hello", "ROLE", "INFO sentinel", "GET key", "SELECT 0", "SUBSCRIBE +sdown", "PING", "UNSUBSCRIBE"]
# Ports, times, offsets and ids.
VARYING = re.compile(r"\b[0-9a-f]{40}\b|\d+")


def masked(reply: Any) -> Any:
    if isinstance(reply, dict):
        return {masked(name): masked(value) for name, value in reply.items()}
    if isinstance(reply, list):
        return [masked(element) for element in reply]
    if isinstance(reply, set):
        return sorted(map(masked, reply))
    return f"{type(reply).__name__} {VARYING.sub('N', reply.decode() if isinstance(reply, bytes) else str(reply))}"


def ask(client: Client, command: str) -> Any:
    try:
        return client.call(*command.split())
    except ReplyError as error:
        return error


def logged_in(port: int) -> Client:
    client = Client(port)
    client.call("AUTH", PASSWORD)
    return client


def knows_all(port: int) -> bool:
    with logged_in(port) as client:
        rows = [dict(zip(row[::2], row[1::2], strict=True)) for kind in ("replicas", "sentinels") for row in ask(client, f"SENTINEL {kind} mymaster")]
    return [(row[b"flags"], row.get(b"master-link-status")) for row in rows] == [(b"slave", b"ok")] * 2 + [(b"sentinel", None)] * 2


def replies(nodes: list[servers.Server], sentinels: list[int]) -> Iterator[tuple[str, Any]]:
    wait_until("the sentinels know all instances", lambda: all(map(knows_all, sentinels)), 90, retry_on=UNAVAILABLE)
    for version in (2, 3):
        with Client(sentinels[0]) as client:
            yield from ((command, ask(client, command)) for command in [*BEFORE_LOGIN, f"HELLO {version}", *COMMANDS])
    with logged_in(sentinels[0]) as client:
        master = int(ask(client, "SENTINEL get-master-addr-by-name mymaster")[1])
        replica = next(node for node in nodes[1:] if node.port != master)
        for port in (master, replica.port):
            with logged_in(port) as data:
                yield "ROLE of a node", ask(data, "ROLE")
                lines = rb"(?m)^(?:role|connected_slaves|slave\d|master_host|master_port|master_link_status):.*"
                yield "INFO of a node", re.findall(lines, ask(data, "INFO replication").replace(b",io-thread=0", b""))
        ask(client, "PSUBSCRIBE ?sdown")
        for name in (signal.SIGSTOP, signal.SIGCONT):
            process_of(replica).send_signal(name)
            channel = b"+sdown" if name == signal.SIGSTOP else b"-sdown"
            yield name.name, next(event for event in iter(client.read, None) if event[2] == channel and event[3].startswith(b"slave"))


def of_redis(directory: str) -> list[tuple[str, Any]]:
    program = tools.need_redis_8()
    flags = ["--requirepass", PASSWORD, "--masterauth", PASSWORD, "--replica-announce-ip", "localhost", "--repl-diskless-sync-delay", "0"]
    master = redis_server(directory, "master", program, flags)
    nodes = [master, *(redis_server(directory, "replica", program, [*flags, "--replicaof", "localhost", str(master.port)]) for _ in range(2))]
    ports = [servers.free_port() for _ in nodes]
    rules = ["resolve-hostnames yes", "announce-hostnames yes", "announce-ip localhost", f"monitor mymaster localhost {master.port} 2",
             f"auth-pass mymaster {PASSWORD}", "down-after-milliseconds mymaster 2000"]
    with contextlib.ExitStack() as stack:
        stack.enter_context(running(Cluster(nodes)))
        for port in ports:
            config = Path(directory, f"sentinel-{port}", "sentinel.conf")
            config.parent.mkdir()
            config.write_text("\n".join([f"port {port}", "bind 127.0.0.1", f"requirepass {PASSWORD}", *(f"sentinel {rule}" for rule in rules), ""]))
            stack.enter_context(running(servers.Server("sentinel", program, [str(config), "--sentinel"], str(config.parent), port)))
        return list(replies(nodes, ports))


def run(_options: argparse.Namespace, directory: str) -> None:
    expected = of_redis(directory)
    cluster = Cluster.ringfort(directory, flags=["--shards", "6", "--announce-host", "localhost"], password=PASSWORD)
    ports = cluster.add_port("--sentinel-port")
    with running(cluster):
        pairs = zip(expected, replies(cluster.members, ports), strict=True)
        differences = [f"{command}\n  Redis:    {theirs!r}\n  ringfort: {ours!r}" for (command, theirs), (_, ours) in pairs if masked(theirs) != masked(ours)]
    if differences:
        raise Failed("\n".join(["the replies differ:", *differences]))
    print(f"sentinel: {len(expected)} replies and events match those of Redis")
