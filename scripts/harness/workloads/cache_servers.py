"""Starts and stops the caches that the cache benchmark compares: ringfort with one or three nodes, Redis, Valkey and memcached."""

import contextlib
import os
import shutil
import socket
import sys
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

import fault_nodes
import groups
from resp import ReplyError

import server as servers
from harness import tools
from harness.errors import Failed
from server import Server

MIB = 1 << 20
FAILOVER_SECONDS_MAX = 60.0

ONE, THREE, ONE_DOWN = "one node", "three nodes", "three nodes, one down"
REDIS, VALKEY, MEMCACHED = "Redis", "Valkey", "memcached"
RINGFORT = (ONE, THREE, ONE_DOWN)


@dataclass(frozen=True)
class Setup:
    """A kind of server with its eviction policy and the memory limit of each process, in bytes."""

    kind: str
    policy: str
    memory: int

    def expiry(self) -> list[str]:
        """Arguments of SET that make a key evictable. The TTL outlasts every run."""
        return ["EX", "86400"] if self.policy.startswith("volatile-") else []


class Memcached(Server):
    """Does not answer PING, so it is ready when it accepts a connection."""

    def wait_ready(self, seconds: float = servers.START_SECONDS_MAX) -> None:
        deadline = time.monotonic() + seconds
        while self.running() and time.monotonic() < deadline:
            with contextlib.suppress(OSError), socket.create_connection((self.host, self.port), timeout=5):
                return
            time.sleep(0.02)
        raise servers.StartError(f"memcached did not start:\n{self.log_tail()}")


def find_peer(kind: str) -> str | None:
    """The path of a peer's program, or None if it is not available."""
    if kind == REDIS:
        return tools.redis_8()
    if kind == VALKEY:
        return tools.valkey()
    found = shutil.which(os.environ.get("MEMCACHED", "memcached"))
    if not found:
        print("memcached is not installed: install it, or name a program in MEMCACHED", file=sys.stderr)
    return found


class Launcher:
    """Starts caches for several threads, and can kill all that are running."""

    def __init__(self, directory: str, programs: dict[str, str], durability: str) -> None:
        self.directory = directory
        self.programs = programs
        self.durability = durability
        self._lock = threading.Lock()
        self._running: list[Server] = []
        self._closed = False

    @contextlib.contextmanager
    def run(self, setup: Setup) -> Iterator[groups.Group]:
        """An empty cache that is ready for requests. Clients use the plain port of its first member."""
        with self._lock:
            if self._closed:
                raise Failed("the run was interrupted")
            group = self._make(setup)
            self._running += group.members
            for member in group.members:
                member.spawn()
        try:
            for member in group.members:
                member.wait_ready()
            group.settle()
            if setup.kind == ONE_DOWN:
                kill_last_node(group)
            yield group
        finally:
            with self._lock:
                group.kill()
                self._running = [member for member in self._running if member not in group.members]

    def close(self) -> None:
        """Kills every server. The threads that use them end with a connection error."""
        with self._lock:
            self._closed = True
            for member in self._running:
                member.kill()

    def _make(self, setup: Setup) -> groups.Group:
        flags = ["--maxmemory", str(setup.memory), "--maxmemory-policy", setup.policy]
        if setup.kind in (THREE, ONE_DOWN):
            cluster: groups.Group = groups.ringfort_cluster(self.directory, extra=flags, durability=self.durability)
            return cluster
        if setup.kind == ONE:
            member = servers.ringfort(self.directory, self.durability, threads=0, extra=flags)
        elif setup.kind == MEMCACHED:
            member = self._memcached(setup.memory)
        else:
            member = servers.redis(self.directory, extra=flags)
            member.name, member.binary = setup.kind, self.programs[setup.kind]
        return groups.Group(setup.kind, [member], member.port, lambda _: None)

    def _memcached(self, memory: int) -> Server:
        port = servers.free_port()
        directory = os.path.join(self.directory, f"memcached-{port}")
        os.makedirs(directory)
        arguments = ["-l", Server.host, "-p", str(port), "-U", "0", "-m", str(memory // MIB)]
        # Values grow with the limit. The default maximum item size is 1 MiB.
        arguments += ["-I", f"{min(max(memory // MIB // 64, 1), 1024)}m"]
        if os.geteuid() == 0:
            arguments += ["-u", "nobody"]
        return Memcached(MEMCACHED, self.programs[MEMCACHED], arguments, directory, port)


def kill_last_node(group: groups.Group) -> None:
    """Kills the last node, and waits until every shard accepts writes again."""
    group.members[-1].kill()
    deletes = [("DEL", key) for key in fault_nodes.probe_keys()]
    deadline = time.monotonic() + FAILOVER_SECONDS_MAX
    with group.client() as client:
        while errors := [reply for reply in client.pipeline(deletes) if isinstance(reply, ReplyError)]:
            if time.monotonic() > deadline:
                raise Failed(f"no failover within {FAILOVER_SECONDS_MAX:.0f} s: {errors[0]}")
            time.sleep(0.1)
