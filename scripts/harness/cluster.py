"""Starts, asks and stops the servers of a command. `server` of scripts/lib owns the single processes."""

import contextlib
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Self, TypeVar

import groups
from resp import Client

import server as servers
from harness import tools
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_for_port, wait_until
from server import Server

# Idle nodes exchange heartbeats, so their CPU time never stands still.
IDLE_CPU_SHARE = 0.25


class Cluster:
    """One or more servers that start and stop together. To a measurement it looks like one server: a port of the first, and the CPU time of all.

    `start` returns when all answer and `settle` has returned. Call `settle` again after a member was away.
    """

    def __init__(self, members: Sequence[Server], settle: Callable[[], None] = lambda: None, password: str | None = None, name: str = "") -> None:
        self.members = list(members)
        self.settle = settle
        self.password = password
        self.name: str = name or members[0].name
        self.directory: str = members[0].directory
        self.port: int = members[0].port
        self.is_cluster_port = False

    @classmethod
    def ringfort(cls, directory: str, nodes: int = 3, flags: Sequence[str] = (), *, durability: str = "everysec", password: str | None = None,
                 relay: Callable[[int], int] | None = None) -> Self:
        """Nodes with one thread each, which have settled when every shard has its voters and the leaders are placed.

        `relay` maps a node's peer port to the port at which the others reach it.
        """
        flags = [*flags, *(["--requirepass", password] if password else [])]
        if nodes == 1:
            return cls([servers.ringfort(directory, durability, extra=flags)], password=password)
        peer_ports = [servers.free_port() for _ in range(nodes)]
        announced = [relay(port) for port in peer_ports] if relay else peer_ports
        join = ",".join(f"127.0.0.1:{port}" for port in announced)
        founders = []
        for number, peer_port in enumerate(peer_ports):
            node = servers.ringfort(directory, durability, extra=["--peer-port", str(peer_port), "--join", join, "--bootstrap-expect", str(nodes), *flags])
            if relay:
                node.arguments += ["--announce-host", node.host, "--announce-peer-port", str(announced[number])]
            node.name = f"ringfort node {number + 1}"
            founders.append(node)

        def settle() -> None:
            wait_until("the cluster has settled", lambda: groups.settled(founders), groups.READY_SECONDS_MAX, retry_on=UNAVAILABLE)

        return cls(founders, settle, password, "ringfort")

    @classmethod
    def redis(cls, directory: str, program: str, replicas: int = 0, name: str = "redis") -> Self:
        """A Redis or Valkey primary, which has settled when its replicas are online."""
        primary = redis_server(directory, name, program, ["--repl-diskless-sync-delay", "0"])
        others = [redis_server(directory, name, program, ["--replicaof", primary.host, str(primary.port)]) for _ in range(replicas)]

        def are_online() -> bool:
            with primary.client() as client:
                return bool(client.call("INFO", "replication").count(b"state=online") == replicas)

        return cls([primary, *others], lambda: wait_until("the replicas are online", are_online, groups.READY_SECONDS_MAX, retry_on=UNAVAILABLE))

    @classmethod
    def redis_8(cls, directory: str, replicas: int = 0) -> Self:
        return cls.redis(directory, tools.need_redis_8(), replicas, "redis 8")

    def use_cluster_port(self) -> Self:
        """Makes `port` the first node's cluster port instead of its plain port."""
        self.port, self.is_cluster_port = self.members[0].cluster_port, True
        return self

    def start(self) -> Self:
        for member in self.members:
            member.spawn()
        for member in self.members:
            member.wait_ready()
        self.settle()
        return self

    def kill(self, keep_data: bool = False) -> None:
        """The logs are always kept."""
        for member in self.members:
            member.kill()
            if not keep_data:
                servers.remove(member.directory)

    def running(self) -> bool:
        return all(member.running() for member in self.members)

    def cpu_seconds(self) -> float:
        return float(sum(member.cpu_seconds() for member in self.members))

    def log_tail(self) -> str:
        return "\n".join(f"{member.name}:\n{member.log_tail()}" for member in self.members)

    def client(self, timeout: float = 30.0) -> Client:
        """A connection to the first member's plain port."""
        client: Client = self.members[0].client(timeout)
        return client

    def others(self, member: Server) -> list[Server]:
        return [other for other in self.members if other is not member]

    def join_flags(self) -> list[str]:
        """For a further node: the addresses of the founders."""
        return ["--join", self.members[0].flag("--join")]

    def add_port(self, flag: str) -> list[int]:
        """Gives each member a further port, such as `--memcached-port`, before it starts. Returns the ports."""
        ports = [servers.free_port() for _ in self.members]
        for member, port in zip(self.members, ports, strict=True):
            member.arguments += [flag, str(port)]
        return ports

    def call(self, member: Server, *words: str | int, port: int | None = None, timeout: float = 30.0) -> Any:
        """Sends one command on a new connection, by default to the member's plain port. An error reply is raised."""
        with Client(port or member.port, host=member.host, timeout=timeout) as client:
            if self.password:
                client.call("AUTH", self.password)
            return client.call(*words)


Deployment = TypeVar("Deployment", bound=Server | Cluster)


def balanced(directory: str, nodes: int, flags: Sequence[str] = (), durability: str = "everysec", relay: Callable[[int], int] | None = None) -> Cluster:
    """A ringfort cluster that is ready when every shard has three voters, and each node has about its share."""
    members = Cluster.ringfort(directory, nodes, flags, durability=durability, relay=relay).members

    def is_settled() -> bool:
        figures = [groups.metrics(member) for member in members]
        led, voters = ([groups.total(figure, f"ringfort_worker_shards_{what}") for figure in figures] for what in ("led", "voting"))
        return bool(sum(voters) == 3 * sum(led) > 0 and max(voters) - min(voters) <= sum(led) / 4)

    return Cluster(members, lambda: wait_until("the shards are spread", is_settled, 120, retry_on=(OSError,)))


@contextlib.contextmanager
def running(deployment: Deployment) -> Iterator[Deployment]:
    try:
        deployment.start()
        yield deployment
    finally:
        deployment.kill()


def wait_until_idle(group: Cluster, window_seconds: float = 0.2, seconds_max: float = 15.0) -> None:
    """Returns once the servers have used almost no CPU for one window, or after `seconds_max`.

    Followers have then caught up, and no snapshot is being written.
    """
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        before = group.cpu_seconds()
        time.sleep(window_seconds)
        if group.cpu_seconds() - before < IDLE_CPU_SHARE * window_seconds:
            return


def redis_server(directory: str, name: str, program: str, flags: Sequence[str] = ()) -> Server:
    """A Redis or Valkey that is not started yet."""
    server: Server = servers.redis(directory, extra=flags)
    server.name, server.binary = name, program
    return server


class Memcached(Server):
    """A real memcached. It does not answer PING, so it is ready when it accepts a connection."""

    def __init__(self, directory: str, program: str = "memcached", flags: Sequence[str] = ()) -> None:
        port = servers.free_port()
        own = os.path.join(directory, f"memcached-{port}")
        os.makedirs(own)
        user = ["-u", "nobody"] if os.geteuid() == 0 else []
        super().__init__("memcached", program, ["-l", self.host, "-p", str(port), "-U", "0", *user, *flags], own, port)

    def wait_ready(self, seconds: float = servers.START_SECONDS_MAX) -> None:
        try:
            wait_for_port(self.port, seconds)
        except Failed as error:
            raise Failed(f"memcached did not start:\n{self.log_tail()}") from error


def run_ringfort(*words: str, seconds: float | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a command of ringfort's command line, which must succeed."""
    done = subprocess.run([servers.ringfort_binary(), *words], capture_output=True, text=True, env=servers.clean_environment(), timeout=seconds, check=False)
    if done.returncode:
        raise Failed(f"ringfort {' '.join(words)}: exit code {done.returncode}\n{done.stdout}{done.stderr}")
    return done


def peak_resident_bytes(process_id: int) -> int:
    """Zero for a process that has ended and is not reaped yet."""
    with open(f"/proc/{process_id}/status", encoding="ascii") as status:
        return next((int(line.split()[1]) * 1024 for line in status if line.startswith("VmHWM:")), 0)


def process_of(node: Server) -> subprocess.Popen[bytes]:
    process: subprocess.Popen[bytes] | None = node.process
    assert process is not None
    return process
