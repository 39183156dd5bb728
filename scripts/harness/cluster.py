"""Starts, asks and stops the servers of a command. `server` and `groups` of scripts/lib own the processes."""

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Self, TypeVar

import groups
from resp import Client

import server as servers
from harness import tools
from harness.errors import Failed
from harness.waiting import wait_for_port, wait_until
from server import Server

Deployment = TypeVar("Deployment", bound=Server | groups.Group)


class Cluster(groups.Group):
    """One or more servers that start and stop together. Clients use the plain port of the first.

    `start` returns when all answer and `settle` has returned. `kill` also deletes their data, but not their logs.
    """

    def __init__(self, members: Sequence[Server], settle: Callable[[], None] = lambda: None, password: str | None = None, name: str = "") -> None:
        super().__init__(name or members[0].name, list(members), members[0].port, lambda _: settle())
        self.password = password

    @classmethod
    def ringfort(cls, directory: str, nodes: int = 3, flags: Sequence[str] = (), *, durability: str = "everysec", password: str | None = None,
                 relay: Callable[[int], int] | None = None) -> Self:
        """Nodes with one thread each. `relay` maps a node's peer port to the port at which the others reach it."""
        flags = [*flags, *(["--requirepass", password] if password else [])]
        if nodes == 1:
            return cls([servers.ringfort(directory, durability, extra=flags)], password=password)
        group = groups.ringfort_cluster(directory, nodes, flags, durability, relay)
        return cls(group.members, group.settle, password, group.name)

    @classmethod
    def redis_8(cls, directory: str) -> Self:
        return cls([redis_server(directory, "redis 8", tools.need_redis_8())])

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


def balanced(directory: str, nodes: int, flags: Sequence[str] = (), durability: str = "everysec") -> Cluster:
    """A ringfort cluster that is ready when every shard has three voters, and each node has about its share."""
    members = Cluster.ringfort(directory, nodes, flags, durability=durability).members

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
