"""The deployments that `scale_out` compares: ringfort, Redis Cluster, and Redis behind a proxy. Each keeps three copies of a key."""

import os
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

import operator_api
from fault_nodes import SLOTS

import server as servers
from harness import tools
from harness.cluster import Cluster, redis_server
from harness.waiting import wait_until
from server import Server

COPIES = 3
SETTLE_SECONDS_MAX = 600
# Longer than the controller waits before it joins groups, or moves leaders to the writes.
STABLE_SECONDS = 7


@dataclass
class Deployment:
    """`hosts` has the processes that would share a machine, and `ports` the port at which each machine takes clients."""

    cluster: Cluster
    hosts: list[list[Server]]
    ports: list[int]
    is_clustered: bool

    def port_of_slots(self) -> list[int]:
        ranges = sorted(self.cluster.call(self.hosts[0][0], "CLUSTER", "SLOTS", port=self.ports[0]), key=lambda it: it[0])
        return [master[1] for first, last, master, *_ in ranges for _ in range(first, last + 1)]


def ringfort(cluster: Cluster, is_clustered: bool) -> Deployment:
    members = cluster.members
    return Deployment(cluster, [[it] for it in members], [it.cluster_port if is_clustered else it.port for it in members], is_clustered)


def settle(cluster: Cluster, work: Callable[[], object] = lambda: time.sleep(0.05), is_final: bool = True) -> tuple[int, float]:
    """Calls `work` until no replica, group or leader changes any more. Returns the number of groups, and the seconds until the last change."""
    began = changed = time.monotonic()
    shape: list[tuple[int, str]] = []

    def is_stable() -> bool:
        nonlocal shape, changed
        until = time.monotonic() + 0.5
        while time.monotonic() < until:
            work()
        view, shards = (operator_api.call(cluster.members[0], "GET", path) for path in ("/v1/cluster", "/v1/shards"))
        replica_sets = {frozenset(it["node"] for it in shard["replicas"]) for shard in shards}
        is_placed = len(frozenset().union(*replica_sets)) == len(cluster.members) and not any(view["moves"].values())
        before, shape = shape, [(it["group"], it["leader"]) for it in shards]
        if shape != before or not is_placed:
            changed = time.monotonic()
        return time.monotonic() - changed > (STABLE_SECONDS if is_final else 1)

    wait_until("the cluster has settled", is_stable, SETTLE_SECONDS_MAX, pause_seconds=0, retry_on=(operator_api.Refused,))
    return len(dict(shape)), changed - began


def grow(cluster: Cluster, directory: str, nodes: int, flags: Sequence[str], durability: str) -> None:
    join = cluster.join_flags()
    while len(cluster.members) < nodes:
        cluster.members.append(servers.ringfort(directory, durability, extra=[*flags, *join]))
        cluster.members[-1].start()
        settle(cluster, is_final=False)


def redis(directory: str, nodes: int, is_clustered: bool) -> Deployment:
    """Each host has one primary, and replicas of the two before it. It is not started yet."""
    def instance() -> Server:
        bus = ["--cluster-enabled", "yes", "--cluster-port", str(servers.free_port())] if is_clustered else []
        return redis_server(directory, "redis", tools.need_redis_8(), ["--repl-diskless-sync-delay", "0", *bus])

    hosts = [[instance() for _ in range(COPIES)] for _ in range(nodes)]
    primaries = [host[0] for host in hosts]
    replicas = {host[copy]: primaries[at - copy] for at, host in enumerate(hosts) for copy in range(1, COPIES)}

    def connect() -> None:
        if is_clustered:
            form_cluster(cluster, primaries, replicas)
        else:
            for replica, primary in replicas.items():
                cluster.call(replica, "REPLICAOF", primary.host, primary.port)
        wait_until("the replicas are in sync", lambda: all(b"master_link_status:up" in cluster.call(it, "INFO") for it in replicas), 120)

    if not is_clustered:
        hosts = [[*host, nutcracker(directory, primaries)] for host in hosts]
    cluster = Cluster([it for host in hosts for it in host], connect)
    return Deployment(cluster, hosts, [host[0 if is_clustered else -1].port for host in hosts], is_clustered)


def form_cluster(cluster: Cluster, primaries: Sequence[Server], replicas: dict[Server, Server]) -> None:
    for at, primary in enumerate(primaries):
        cluster.call(primary, "CLUSTER", "ADDSLOTSRANGE", SLOTS * at // len(primaries), SLOTS * (at + 1) // len(primaries) - 1)
        for member in cluster.members:
            cluster.call(member, "CLUSTER", "MEET", primary.host, primary.port, primary.arguments[-1])
    wait_until("all know the slots", lambda: all(b"cluster_state:ok" in cluster.call(it, "CLUSTER", "INFO") for it in cluster.members), 120)
    for replica, primary in replicas.items():
        cluster.call(replica, "CLUSTER", "REPLICATE", cluster.call(primary, "CLUSTER", "MYID"))


def nutcracker(directory: str, primaries: Sequence[Server]) -> Server:
    port = servers.free_port()
    config = Path(directory, f"nutcracker-{port}", "pool.yml")
    config.parent.mkdir()
    settings = [f"listen: 127.0.0.1:{port}", "redis: true", "hash: murmur", "distribution: modula", "servers:"]
    settings += [f" - {it.host}:{it.port}:1" for it in primaries]
    config.write_text("\n  ".join(["pool:", *settings]) + "\n")
    arguments = ["--conf-file", str(config), "--stats-addr", "127.0.0.1", "--stats-port", str(servers.free_port())]
    return Server("nutcracker", tools.need(os.environ.get("NUTCRACKER", "nutcracker"), "nutcracker"), arguments, str(config.parent), port)
