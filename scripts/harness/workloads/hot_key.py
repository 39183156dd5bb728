"""Many clients whose transactions all increment one counter, and one client that reads it. Checks that every transaction counted exactly once."""

import selectors
import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass

from resp import encode

from harness.cluster import Cluster
from harness.errors import Failed

CLIENTS = 50
READ_PAUSE_SECONDS = 0.02
REPLY_SECONDS_MAX = 30.0
SCRIPT = "redis.call('SET', KEYS[1], 'v') return redis.call('INCR', KEYS[2])"


@dataclass(frozen=True)
class Form:
    """A way to write `SET own; INCR hot` atomically."""

    name: str
    request: Callable[[str, str], bytes]
    # What precedes the counter's new value in the reply.
    reply_start: bytes


FORMS = [
    Form("MULTI", lambda own, hot: b"".join(map(encode, [["MULTI"], ["SET", own, "v"], ["INCR", hot], ["EXEC"]])),
         b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n:"),
    Form("script", lambda own, hot: encode(["EVAL", SCRIPT, 2, own, hot]), b":"),
]


@dataclass(frozen=True)
class Result:
    per_second: float
    get_seconds_median: float
    get_seconds_max: float


def measure(group: Cluster, form: Form, hot: str, tagged: bool, seconds: float) -> Result:
    """`hot` is an unused key. With `tagged`, it is also the hash tag of all other keys."""
    prefix = f"{{{hot}}}:" if tagged else f"{hot}:"
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        reader = pool.submit(_read, group, hot, stop)
        started = time.monotonic()
        try:
            counts = _write(group, form, hot, prefix, started + seconds)
        finally:
            stop.set()
        elapsed = time.monotonic() - started
    _check(group, hot, prefix, counts)
    return Result(len(counts) / elapsed, statistics.median(reader.result()), max(reader.result()))


def _write(group: Cluster, form: Form, hot: str, prefix: str, deadline: float) -> list[int]:
    """Returns the result of each INCR. One event loop serves all clients: fifty threads would cost more CPU than the servers."""
    counts: list[int] = []
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for number in range(CLIENTS):
            connection = stack.enter_context(group.members[number % len(group.members)].client()).socket
            selector.register(connection, selectors.EVENT_READ, (connection, bytearray()))
            connection.sendall(form.request(f"{prefix}{number}", hot))
        sent = CLIENTS
        while len(counts) < sent:
            if not (events := selector.select(REPLY_SECONDS_MAX)):
                raise Failed(f"{form.name} on a hot key: no reply within {REPLY_SECONDS_MAX:.0f} s")
            for event, _ in events:
                connection, reply = event.data
                reply += (data := connection.recv(4096))
                if not data or not reply.startswith(form.reply_start[:len(reply)]):
                    raise Failed(f"{form.name} on a hot key: unexpected reply or end of connection after {bytes(reply)!r}")
                if len(reply) <= len(form.reply_start) or not reply.endswith(b"\r\n"):
                    continue
                counts.append(int(reply[len(form.reply_start):]))
                reply.clear()
                if time.monotonic() < deadline:
                    connection.sendall(form.request(f"{prefix}{sent}", hot))
                    sent += 1
    return counts


def _read(group: Cluster, hot: str, stop: threading.Event) -> list[float]:
    """Returns the seconds that each GET took."""
    waits: list[float] = []
    last = 0
    with group.client(REPLY_SECONDS_MAX) as client:
        while not stop.wait(READ_PAUSE_SECONDS) or not waits:
            started = time.monotonic()
            count = int(client.call("GET", hot) or 0)
            waits.append(time.monotonic() - started)
            if count < last:
                raise Failed(f"the hot counter went back from {last} to {count}")
            last = count
    return waits


def _check(group: Cluster, hot: str, prefix: str, counts: list[int]) -> None:
    total = len(counts)
    if sorted(counts) != list(range(1, total + 1)):
        raise Failed(f"the INCRs of {total} transactions did not return each number from 1 to {total} once")
    with group.client() as client:
        counter = int(client.call("GET", hot) or 0)
        own = [f"{prefix}{number}" for number in range(total)]
        written = sum(client.call("EXISTS", *own[first:first + 1000]) for first in range(0, total, 1000))
    if counter != total or written != total:
        raise Failed(f"after {total} successful transactions the hot counter is {counter}, and {written} of their own keys exist")
