"""Replays a trace against a cache as a cache-aside application would: GET each key, and SET it after a miss."""

import collections
import itertools
import lzma
import os
import random
import time
from dataclasses import dataclass, field

from resp import Client, ProtocolError, ReplyError

from harness.errors import Failed
from harness.workloads.cache_servers import MEMCACHED, Launcher, Setup

# The memory limit is this share of the total size of all values in the trace.
LIMIT_SHARE = 0.1


@dataclass(frozen=True, eq=False)
class Trace:
    """The keys that an application asked for, in order."""

    name: str
    keys: list[bytes] = field(repr=False)

    @staticmethod
    def read(path: str, requests: int) -> "Trace":
        """The first column of the first `requests` lines of a plain or .xz file; all lines if that is 0."""
        with lzma.open(path) if path.endswith(".xz") else open(path, "rb") as file:
            rows = filter(None, map(bytes.split, file))
            keys = [row[0] for row in itertools.islice(rows, requests or None)]
        if not keys:
            raise ValueError("it has no keys")
        return Trace(os.path.basename(path).removesuffix(".xz").removesuffix(".txt"), keys)

    @staticmethod
    def generate(seed: int, requests: int) -> "Trace":
        """Requests with a Zipf distribution, of which every tenth is for a key that is never used again."""
        draw = random.Random(seed)
        ranks = range(1, requests // 3 + 2)
        popular = draw.choices(ranks, [rank**-0.9 for rank in ranks], k=requests)
        return Trace(f"generated, seed {seed}", [b"once:%d" % at if at % 10 == 0 else b"item:%d" % rank for at, rank in enumerate(popular)])

    def value_sizes(self, memory: int) -> dict[bytes, int]:
        """A fixed size for each key, from 0.5 to 1.5 times the mean, so that no size class of an allocator is favoured."""
        distinct = dict.fromkeys(self.keys)
        mean = memory / LIMIT_SHARE / len(distinct)
        draw = random.Random(0)
        return {key: round(mean * draw.uniform(0.5, 1.5)) for key in distinct}


@dataclass(frozen=True)
class Pace:
    """How many GETs are sent together, and how many per second at most (0 for no limit)."""

    pipeline: int
    rate: float


@dataclass(frozen=True)
class Outcome:
    """The result of one replay."""

    miss_ratio: float
    keys: int
    errors: collections.Counter[str]


class RedisProtocol:
    """The requests of a replay in RESP. Error replies are counted by their first word."""

    def __init__(self, client: Client, setup: Setup) -> None:
        self.client = client
        self.expiry = setup.expiry()
        self.errors: collections.Counter[str] = collections.Counter()

    def exchange(self, writes: dict[bytes, bytes], reads: list[bytes]) -> list[bytes]:
        """Sends the writes and then the reads in one pipeline. Returns the keys that missed."""
        replies = self.client.pipeline([("SET", key, value, *self.expiry) for key, value in writes.items()] + [("GET", key) for key in reads])
        self.errors.update(str(reply).split()[0] for reply in replies if isinstance(reply, ReplyError))
        return [key for key, reply in zip(reads, replies[len(writes):], strict=True) if not isinstance(reply, bytes)]

    def count_keys(self) -> int:
        return int(self.client.call("DBSIZE"))


class MemcachedProtocol:
    """The same in memcached's text protocol."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.errors: collections.Counter[str] = collections.Counter()

    def exchange(self, writes: dict[bytes, bytes], reads: list[bytes]) -> list[bytes]:
        """Sends the writes and then one multi-get. Returns the keys that missed."""
        requests = [b"set %s 0 0 %d\r\n%s\r\n" % (key, len(value), value) for key, value in writes.items()]
        self.client.send_raw(b"".join(requests) + b"get " + b" ".join(reads) + b"\r\n")
        self.errors.update(words[0].decode() for words in (self._line() for _ in writes) if words != [b"STORED"])
        found = set()
        while (words := self._line()) != [b"END"]:
            if words[0] != b"VALUE":
                raise Failed(f"memcached answered a get with {words}")
            found.add(words[1])
            self.client.stream.read(int(words[3]) + 2)
        return [key for key in reads if key not in found]

    def count_keys(self) -> int:
        self.client.send_raw(b"stats\r\n")
        stats = {words[1]: words[2] for words in iter(self._line, [b"END"])}
        return int(stats[b"curr_items"])

    def _line(self) -> list[bytes]:
        words: list[bytes] = self.client.stream.readline().split()
        if not words:
            raise ProtocolError("memcached closed the connection")
        return words


def replay(launcher: Launcher, setup: Setup, trace: Trace, pace: Pace) -> Outcome:
    """Starts an empty cache and replays the whole trace."""
    sizes = trace.value_sizes(setup.memory)
    with launcher.run(setup) as group, group.client(timeout=120) as client:
        cache = MemcachedProtocol(client) if setup.kind == MEMCACHED else RedisProtocol(client, setup)
        misses = 0
        writes: dict[bytes, bytes] = {}
        started = time.monotonic()
        for at in range(0, len(trace.keys), pace.pipeline):
            if pace.rate:
                time.sleep(max(started + at / pace.rate - time.monotonic(), 0))
            # A key that misses twice in one pipeline counts once: without pipelining the second request would hit.
            writes = {key: bytes(sizes[key]) for key in cache.exchange(writes, trace.keys[at:at + pace.pipeline])}
            misses += len(writes)
        return Outcome(misses / len(trace.keys), cache.count_keys(), cache.errors)
