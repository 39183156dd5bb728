"""Keeps the cluster of a fault run at its memory limit, so that evictions happen during every fault.

The policy is volatile-lru and only the filler's keys have a TTL. The keys whose histories are checked must therefore never be evicted.
"""

import random
import threading
import time
from collections.abc import Sequence

from fault_nodes import Node
from resp import ProtocolError, ReplyError

VALUE_BYTES = 2000
BATCH_KEYS = 16
# Between batches once the cache is full: about 300 KB per second, which leaves room on a slow link.
PAUSE_SECONDS = 0.1
FILL_SECONDS_MAX = 60.0
TIMEOUT_SECONDS = 3.0
# At the end the filler's values must take at least this share of the limit: faults must not empty the cache.
FILL_SHARE_MIN = 0.5


def flags(megabytes: int) -> list[str]:
    """What the nodes are started with."""
    return ["--maxmemory", f"{megabytes}mb", "--maxmemory-policy", "volatile-lru"]


def _value(number: int) -> bytes:
    return (b"%010d" % number) * (VALUE_BYTES // 10)


class Filler:
    """One client that writes new keys with a TTL, through random nodes."""

    def __init__(self, nodes: Sequence[Node], megabytes: int, seed: int) -> None:
        self.nodes = nodes
        self.capacity = (megabytes << 20) // VALUE_BYTES
        self.random = random.Random(f"{seed}/filler")
        self.sent = 0
        self.acknowledged = 0
        self.full = threading.Event()
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        """Returns when more has been written than fits, or after FILL_SECONDS_MAX."""
        self.thread.start()
        self.full.wait(FILL_SECONDS_MAX)

    def stop(self) -> None:
        self.stopping.set()
        self.thread.join()

    def conclude(self) -> list[str]:
        """Reads every key back. Returns what is wrong."""
        kept = wrong = 0
        with self.nodes[0].client(timeout=10 * TIMEOUT_SECONDS) as client:
            for first in range(0, self.sent, 500):
                numbers = range(first, min(first + 500, self.sent))
                for number, reply in zip(numbers, client.pipeline([("GET", f"filler:{number}") for number in numbers]), strict=True):
                    kept += reply == _value(number)
                    wrong += reply not in (None, _value(number))
        print(f"full cache: {self.acknowledged:,} keys with a TTL were written, {kept:,} are left, at most {self.capacity:,} fit")
        checks = [
            (self.acknowledged > self.capacity, f"the cache was never full: only {self.acknowledged:,} writes were acknowledged"),
            (kept <= self.capacity, f"{kept:,} keys are left, more than fit into maxmemory"),
            (kept >= FILL_SHARE_MIN * self.capacity, f"only {kept:,} keys are left in a cache for {self.capacity:,}"),
            (wrong == 0, f"{wrong:,} keys with a TTL were read back with an error or a wrong value"),
        ]
        return [why for holds, why in checks if not holds]

    def _run(self) -> None:
        while not self.stopping.is_set():
            numbers = range(self.sent, self.sent + BATCH_KEYS)
            try:
                with self.random.choice(self.nodes).client(timeout=TIMEOUT_SECONDS) as client:
                    self.sent = numbers.stop
                    replies = client.pipeline([("SET", f"filler:{number}", _value(number), "EX", 86400) for number in numbers])
                self.acknowledged += sum(not isinstance(reply, ReplyError) for reply in replies)
            except (OSError, ProtocolError):
                time.sleep(PAUSE_SECONDS)
            if self.acknowledged > self.capacity:
                self.full.set()
                self.stopping.wait(PAUSE_SECONDS)
