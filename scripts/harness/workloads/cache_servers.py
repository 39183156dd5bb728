"""Starts and stops the caches that the cache benchmark compares: ringfort with one or three nodes, Redis, Valkey and memcached."""

import contextlib
import os
import shutil
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass

import fault_nodes
from resp import ReplyError

import server as servers
from harness import tools
from harness.cluster import Cluster, Memcached, redis_server
from harness.errors import Failed
from harness.waiting import wait_until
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
    def run(self, setup: Setup) -> Iterator[Cluster]:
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

    def _make(self, setup: Setup) -> Cluster:
        flags = ["--maxmemory", str(setup.memory), "--maxmemory-policy", setup.policy]
        if setup.kind in (THREE, ONE_DOWN):
            return Cluster.ringfort(self.directory, flags=flags, durability=self.durability)
        if setup.kind == ONE:
            member = servers.ringfort(self.directory, self.durability, threads=0, extra=flags)
        elif setup.kind == MEMCACHED:
            member = self._memcached(setup.memory)
        else:
            member = redis_server(self.directory, setup.kind, self.programs[setup.kind], flags)
        return Cluster([member], name=setup.kind)

    def _memcached(self, memory: int) -> Server:
        # Values grow with the limit. The default maximum item size is 1 MiB.
        flags = ["-m", str(memory // MIB), "-I", f"{min(max(memory // MIB // 64, 1), 1024)}m"]
        return Memcached(self.directory, self.programs[MEMCACHED], flags)


def kill_last_node(group: Cluster) -> None:
    """Kills the last node, and waits until every shard accepts writes again."""
    group.members[-1].kill()
    deletes = [("DEL", key) for key in fault_nodes.probe_keys()]
    with group.client() as client:

        def accepts_writes() -> bool:
            for reply in client.pipeline(deletes):
                if isinstance(reply, ReplyError):
                    raise reply
            return True

        wait_until("every shard has failed over", accepts_writes, FAILOVER_SECONDS_MAX, retry_on=(ReplyError,))
