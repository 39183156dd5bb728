"""Checks that the nodes hold nothing for clients that have left."""

import collections
import contextlib
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from harness.cluster import process_of
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_until
from harness.workloads.rude import data
from harness.workloads.rude.nodes import Connected, Node

# A disconnected replica may resume for a minute, and the node keeps its stream meanwhile.
RESUME_SECONDS = 60.0
RELEASE_SECONDS = 180.0
# Fields of INFO that are 0 without clients.
GAUGES = (
    "blocked_clients", "total_blocking_keys", "clients_in_timeout_table", "pubsub_clients", "pubsub_channels", "pubsub_patterns", "pubsubshard_channels",
    "tracking_clients", "tracking_total_prefixes", "watching_clients", "total_watched_keys", "mem_clients_slaves", "mem_reply_buffers",
    "mem_pending_commands", "search_used_memory_queries", "lazyfree_pending_objects",
)
# Tables and pools keep the size of their busiest moment. One leaked upload, or 100 bytes for each of 50,000 connections, exceeds this.
MEMORY_SLACK_BYTES = 4 << 20
# What the first clients may add to a new node for good, such as Lua states and the search index.
WARM_UP_BYTES_MAX = 8 << 20
PEER = "connection to another node"
# Nodes keep idle connections to each other for later requests, and a thread opens its ring when it first needs one.
DESCRIPTORS_SLACK = collections.Counter({PEER: 16, "anon_inode:[io_uring]": 4})


class Usage(NamedTuple):
    """Without the data, the Raft log and their files, which grow with the writes."""

    descriptors: collections.Counter[str]
    memory_bytes: int


def usage_of(node: Node) -> Usage:
    info = node.info()
    return Usage(descriptors_of(node), int(info["mem_not_counted_for_evict"]) - int(info["mem_replication_backlog"]))


def baseline(fresh: Usage, used: Usage) -> Usage:
    """The usage of a node that has had clients, without buffers that it has yet to free. A leak could hide behind those."""
    return used._replace(memory_bytes=min(max(used.memory_bytes, fresh.memory_bytes), fresh.memory_bytes + WARM_UP_BYTES_MAX))


def descriptors_of(node: Node) -> collections.Counter[str]:
    """Counts them by kind."""
    process = process_directory(node)
    earlier = open_files(process)
    names = {number: port.value for port, number in node.ports.items()}
    kinds = {f"socket:[{row[6]}]": "Unix socket" for row in table(process / "net/unix")}
    for row in table(process / "net/tcp"):
        local, remote = (int(address[-4:], 16) for address in row[1:3])
        kinds[f"socket:[{row[9]}]"] = PEER if node.peer_ports & {local, remote} else f"socket of {names.get(local, 'another port')} in state {row[3]}"
    # Probes between nodes come and go, and one that has ended is missing from the table.
    targets = [target for _, target in earlier & open_files(process)]
    own = os.path.realpath(node.server.directory)
    unlisted = {target: "disconnected socket" for target in targets if target.startswith("socket:")}
    return collections.Counter((unlisted | kinds).get(target, re.sub(r"\d+", "", target)) for target in targets if not target.startswith(own))


def table(path: Path) -> list[list[str]]:
    return [line.split() for line in path.read_text(errors="replace").splitlines()[1:]]


def open_files(process: Path) -> set[tuple[str, str]]:
    files = set()
    for link in (process / "fd").iterdir():
        with contextlib.suppress(FileNotFoundError):
            files.add((link.name, os.readlink(link)))
    return files


def process_directory(node: Node) -> Path:
    return Path(f"/proc/{process_of(node.server).pid}")


def held_by(node: Node, before: Usage | None) -> dict[str, object]:
    """Everything that is not back where it was."""
    usage, info = usage_of(node), node.info()
    held: dict[str, object] = {name: info[name] for name in GAUGES if int(info[name])}
    # This includes monitors and replicas. The one client is the one that asks.
    if len(clients := node.call("CLIENT", "LIST").decode().splitlines()) > 1 or int(info["connected_clients"]) > 1:
        held[f"{info['connected_clients']} connections"] = clients[:10]
    index = node.call("FT.INFO", data.INDEX)
    cursors = index[index.index(b"cursor_stats") + 1]
    if count := cursors[cursors.index(b"global_total") + 1]:
        held["cursors"] = count
    if before and (added := usage.descriptors - before.descriptors - DESCRIPTORS_SLACK):
        held["additional file descriptors"] = dict(added)
    if before and usage.memory_bytes > before.memory_bytes + MEMORY_SLACK_BYTES:
        held["bytes of memory"] = f"{usage.memory_bytes:,}, from {before.memory_bytes:,}"
    return held


def wait_until_released(nodes: Sequence[Node], before: Sequence[Usage] | None = None) -> list[Usage]:
    held: dict[str, object] = {}

    def is_released() -> bool:
        held.clear()
        for number, node in enumerate(nodes):
            node.check_alive()
            held.update({f"{node.server.name}: {name}": value for name, value in held_by(node, before[number] if before else None).items()})
        return not held

    wait_until("the nodes have released what their clients held", is_released, RELEASE_SECONDS, pause_seconds=0.3, retry_on=UNAVAILABLE,
               details=lambda: "\n".join(f"{name}: {value}" for name, value in held.items()))
    return [usage_of(node) for node in nodes]


def wait_for_streams(nodes: Sequence[Node], is_patient: bool) -> None:
    """Waits until the streams of disconnected replicas have ended: by themselves, or at once by turning replication off."""
    def is_streaming(node: Node) -> bool:
        return any(name.read_text() == "psync\n" for name in process_directory(node).glob("task/*/comm"))

    for node in nodes:
        node.call("CONFIG", "SET", "serve-replicas", "yes" if is_patient else "no")
    wait_until("no stream is left", lambda: not any(map(is_streaming, nodes)), RELEASE_SECONDS, retry_on=(OSError,))
    for node in nodes:
        node.call("CONFIG", "SET", "serve-replicas", "yes")


def check_no_waiter(client: Connected) -> None:
    """A waiter that a leader has kept for another node's client is in no statistic, but takes an element."""
    for key in (f"{tag}queue:{number}" for tag in data.TAGS for number in range(data.QUEUES)):
        client.call("DEL", key)
        client.call("RPUSH", key, "job")
        if client.call("LPOP", key) != b"job":
            raise Failed(f"a client that has left is still waiting for {key}")
