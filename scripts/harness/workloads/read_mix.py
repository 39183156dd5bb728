"""Clients at every node that mostly read and sometimes write the same keys, for `scripts/run round_trips`. Every read is checked."""

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from resp import Client

from harness.cluster import Cluster
from harness.errors import Failed

CLIENTS_PER_NODE = 4
KEYS = 10_000
WRITE_SHARE = 0.1


class _Counters:
    """Each key has one writer, which counts up. A read must see at least what was acknowledged before it, and at most what was sent."""

    def __init__(self, prefix: str) -> None:
        self.names = [f"{prefix}:{number}" for number in range(KEYS)]
        self.sent = [0] * KEYS
        self.acknowledged = [0] * KEYS

    def write(self, client: Client, key: int) -> None:
        self.sent[key] += 1
        client.call("SET", self.names[key], self.sent[key])
        self.acknowledged[key] = self.sent[key]

    def read(self, client: Client, keys: list[int]) -> float:
        """Returns the seconds it took."""
        oldest, names = [self.acknowledged[key] for key in keys], [self.names[key] for key in keys]
        started = time.monotonic()
        values = client.call("MGET", *names) if len(keys) > 1 else [client.call("GET", *names)]
        seconds = time.monotonic() - started
        for key, least, value in zip(keys, oldest, values, strict=True):
            if not least <= int(value or 0) <= self.sent[key]:
                raise Failed(f"{self.names[key]} read as {value!r} after {least} was acknowledged and {self.sent[key]} was sent")
        return seconds


def measure(group: Cluster, keys_per_read: int, seconds: float, seed: int) -> list[float]:
    """Warms up for half of `seconds`, then returns the duration of every read of the next `seconds`."""
    counters, failed = _Counters(f"mix{keys_per_read}"), threading.Event()
    clients = CLIENTS_PER_NODE * len(group.members)
    start = time.monotonic() + seconds / 2

    def run(number: int) -> list[float]:
        draw = random.Random(f"{seed}/{number}")
        durations: list[float] = []
        try:
            with group.members[number % len(group.members)].client() as client:
                # At least one read counts, however slow the machine is.
                while not failed.is_set() and ((now := time.monotonic()) < start + seconds or not durations):
                    if draw.random() < WRITE_SHARE:
                        counters.write(client, draw.randrange(number, KEYS, clients))
                        continue
                    duration = counters.read(client, draw.sample(range(KEYS), keys_per_read))
                    if now >= start:
                        durations.append(duration)
        except BaseException:
            failed.set()
            raise
        return durations

    with ThreadPoolExecutor(clients) as pool:
        return [duration for durations in pool.map(run, range(clients)) for duration in durations]
