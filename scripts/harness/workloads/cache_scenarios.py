"""What happens to a full cache when a node goes down, when leaders change, and when value sizes change."""

import random
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from resp import Client, ReplyError

from harness.cluster import peak_resident_bytes, process_of
from harness.errors import Failed
from harness.workloads.cache_servers import Launcher, Setup, kill_last_node

VALUE_BYTES = 1000
BATCH_BYTES = 256 << 10
BATCH_KEYS_MAX = 1000
# An estimate of what a key costs beyond its value, to know how many writes fill a cache.
KEY_OVERHEAD_BYTES = 40
# Longer than the resolution of any access clock, and than followers need to learn of reads.
ACCESS_PAUSE_SECONDS = 2.0


class Writer:
    """Writes keys that were never used before. Keys are known by their numbers."""

    def __init__(self, client: Client, setup: Setup) -> None:
        self.client = client
        self.setup = setup
        self.written = 0

    def write(self, share: float, size: int = VALUE_BYTES) -> range:
        """Writes values of `size` bytes for `share` of the memory limit, or under noeviction until the cache is full."""
        first = self.written
        end = first + int(self.setup.memory * share / (size + KEY_OVERHEAD_BYTES))
        value, expiry = bytes(size), self.setup.expiry()
        while self.written < end:
            numbers = range(self.written, min(self.written + min(BATCH_BYTES // size, BATCH_KEYS_MAX), end))
            self.written = numbers.stop
            replies = self.client.pipeline([("SET", _key(number), value, *expiry) for number in numbers])
            if error := next((reply for reply in replies if isinstance(reply, ReplyError)), None):
                if self.setup.policy == "noeviction" and str(error).startswith("OOM"):
                    break
                raise Failed(f"a write was refused: {error}")
        return range(first, self.written)

    def each(self, command: str, numbers: Sequence[int]) -> int:
        """Sends a command for each key. Returns how many replies were neither nil nor 0."""
        found = 0
        for at in range(0, len(numbers), BATCH_KEYS_MAX):
            for reply in self.client.pipeline([(command, _key(number)) for number in numbers[at:at + BATCH_KEYS_MAX]]):
                if isinstance(reply, ReplyError):
                    raise Failed(f"{command} failed: {reply}")
                found += bool(reply)
        return found

    def count_keys(self) -> int:
        return int(self.client.call("DBSIZE"))


def _key(number: int) -> bytes:
    return b"key:%09d" % number


@dataclass(frozen=True)
class Kept:
    """Numbers of keys before and after a node was killed."""

    before: int
    after: int


def keys_with_a_node_down(launcher: Launcher, setup: Setup) -> Kept:
    """Fills three nodes, kills one, and writes twice the limit. `after` is the lowest key count seen meanwhile."""
    with launcher.run(setup) as group, group.client() as client:
        writer = Writer(client, setup)
        writer.write(1.5)
        before = writer.count_keys()
        kill_last_node(group)
        counts = []
        for _ in range(8):
            writer.write(0.25)
            counts.append(writer.count_keys())
        return Kept(before, min(counts))


def hot_keys_after_a_failover(launcher: Launcher, setup: Setup) -> Kept:
    """The oldest keys are the hot ones, and are not read after the kill: only their access history can protect them."""
    with launcher.run(setup) as group, group.client() as client:
        writer = Writer(client, setup)
        hot = writer.write(0.1)
        for _ in range(15):
            writer.each("GET", hot)
            writer.write(0.1)
        time.sleep(ACCESS_PAUSE_SECONDS)
        before = writer.each("GET", hot)
        if before < len(hot) / 2:
            raise Failed(f"only {before} of {len(hot)} hot keys were left before the failover")
        time.sleep(ACCESS_PAUSE_SECONDS)
        kill_last_node(group)
        writer.write(0.4)
        return Kept(before, writer.each("EXISTS", hot))


def delete_and_refill(writer: Writer, old_size: int, new_size: int) -> None:
    """Fills the cache, deletes nine keys in ten at random, and fills it with values of the new size at once."""
    old = writer.write(2, old_size)
    writer.each("DEL", sorted(random.Random(1).sample(old, len(old) * 9 // 10)))
    writer.write(2, new_size)


def shift_under_load(writer: Writer, old_size: int, new_size: int) -> None:
    """Values of the new size displace the old ones. A tenth of those stays hot, scattered over all pages."""
    old = writer.write(1, old_size)
    hot = sorted(random.Random(1).sample(old, len(old) // 10))
    for _ in range(6):
        writer.each("GET", hot)
        writer.write(0.25, new_size)


@dataclass(frozen=True)
class Shift:
    """A change of value sizes."""

    name: str
    policy: str
    load: Callable[[Writer, int, int], None]
    old_size: int
    new_size: int


SHIFTS = [
    Shift("100 B, 90 % deleted, then 5 KB", "noeviction", delete_and_refill, 100, 5000),
    Shift("100 B to 5 KB under load", "allkeys-lru", shift_under_load, 100, 5000),
    Shift("5 KB to 100 B under load", "allkeys-lru", shift_under_load, 5000, 100),
]


@dataclass(frozen=True)
class Resident:
    """Resident bytes of the node that has most: at the end, and at any time."""

    settled: int
    peak: int


def resident_after_a_shift(launcher: Launcher, setup: Setup, shift: Shift, settle_seconds: float) -> Resident:
    with launcher.run(setup) as group, group.client(timeout=120) as client:
        shift.load(Writer(client, setup), shift.old_size, shift.new_size)
        time.sleep(settle_seconds)
        return Resident(max(member.rss_bytes() for member in group.members), max(peak_resident_bytes(process_of(member).pid) for member in group.members))
