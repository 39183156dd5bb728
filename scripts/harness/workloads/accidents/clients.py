"""A light load through every node that checks each value. Records what went wrong; the trial decides which errors are allowed."""

import random
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from resp import Client, ReplyError

from harness.load import Steps
from harness.waiting import UNAVAILABLE
from harness.workloads.accidents.deployment import Host

# The other keys are written once, so a later write cannot hide their loss.
KEYS, CHANGING_KEYS = 500, 12
PAUSE_SECONDS = 0.25
STEPS_PER_NEW_CONNECTION = 4
NOT_APPLIED = ("CLUSTERDOWN", "TRYAGAIN", "BUSY", "LOADING", "MISCONF", "OOM", "NOAUTH")


@dataclass
class Key:
    """Its value is its name and a version. One client at a time writes it, so versions are acknowledged in order."""

    name: str
    acknowledged: int = 0
    sent: int = 0
    # The node that has acknowledged each version.
    acknowledged_by: dict[int, str] = field(default_factory=dict)
    # A write with an unknown outcome may take effect at any later time.
    unknown: set[int] = field(default_factory=set)
    writing: threading.Lock = field(default_factory=threading.Lock)

    def value(self, version: int) -> str:
        return f"{self.name}={version}"

    def fault(self, reply: bytes | None, oldest: int) -> str | None:
        """What is wrong with the reply to a read that began when the version `oldest` had been acknowledged."""
        if reply is None:
            return "lost key"
        name, _, version = reply.decode(errors="replace").partition("=")
        if name != self.name or not version.isdigit() or int(version) > self.sent:
            return "wrong value"
        return "stale value" if int(version) < oldest and int(version) not in self.unknown else None


class Error(NamedTuple):
    host: Host
    began: float
    ended: float
    text: str

    def is_in_outage(self) -> bool:
        return any(outage.start <= self.ended and self.began <= outage.end for outage in self.host.outages)


class Clients:
    def __init__(self, hosts: Sequence[Host]) -> None:
        self.hosts = hosts
        self.keys = [Key(f"key:{number}") for number in range(KEYS)]
        self.errors: list[Error] = []
        # The first example of each kind of fault for each key.
        self.faults: dict[tuple[str, str], str] = {}

    def store_all(self, host: Host) -> None:
        with host.connect() as client:
            for reply in client.pipeline([("SET", key.name, key.value(0)) for key in self.keys]):
                if isinstance(reply, ReplyError):
                    raise reply

    def read_all(self, host: Host) -> None:
        began, oldest = time.monotonic(), [key.acknowledged for key in self.keys]
        try:
            with host.connect() as client:
                for key, reply, version in zip(self.keys, client.call("MGET", *[key.name for key in self.keys]), oldest, strict=True):
                    self._check(host, key, reply, version)
        except UNAVAILABLE as error:
            self.errors.append(Error(host, began, time.monotonic(), repr(error)))

    def client(self, number: int, draw: random.Random) -> Steps:
        """The client of one host. It keeps a connection, and now and then also reads through a new one."""
        host, standing, steps = self.hosts[number], None, 0
        while True:
            time.sleep(PAUSE_SECONDS)
            yield 1
            if not host.is_in_use:
                continue
            began, steps = time.monotonic(), steps + 1
            try:
                standing = standing or host.connect()
                self._read(host, standing, draw.choice(self.keys[:CHANGING_KEYS]))
                self._read(host, standing, draw.choice(self.keys))
                self._write(host, standing, draw.choice(self.keys[:CHANGING_KEYS]))
                if steps % STEPS_PER_NEW_CONNECTION == 0:
                    with host.connect() as new:
                        self._read(host, new, draw.choice(self.keys[:CHANGING_KEYS]))
            except UNAVAILABLE as error:
                self.errors.append(Error(host, began, time.monotonic(), repr(error)))
                if standing and not isinstance(error, ReplyError):
                    standing.close()
                    standing = None

    def _read(self, host: Host, client: Client, key: Key) -> None:
        oldest = key.acknowledged
        self._check(host, key, client.call("GET", key.name), oldest)

    def _check(self, host: Host, key: Key, reply: bytes | None, oldest: int) -> None:
        if fault := key.fault(reply, oldest):
            writer = key.acknowledged_by.get(oldest, "the cluster")
            self.faults.setdefault((fault, key.name), f"{host.server.name} returned {reply!r} after {writer} had acknowledged {key.value(oldest)}")

    def _write(self, host: Host, client: Client, key: Key) -> None:
        # Another node's client may be stuck in a write of this key.
        if not key.writing.acquire(blocking=False):
            return
        try:
            key.sent += 1
            client.call("SET", key.name, key.value(key.sent))
            key.acknowledged_by[key.sent] = host.server.name
            key.acknowledged = key.sent
        except UNAVAILABLE as error:
            if not str(error).startswith(NOT_APPLIED):
                key.unknown.add(key.sent)
            raise
        finally:
            key.writing.release()
