"""What other clients notice while one runs a heavy command, or while many do not read their replies.

Three and five nodes run beside Redis 8.8 with two replicas. A reader and a writer of small keys are connected to each node.
Targets: no error, no election, and a longest wait of at most 1.5 times that on Redis. With 1,000 clients that do not read, a cache
must stay below 1.5 x maxmemory + 32 MB of resident memory.
"""

import argparse
import contextlib
import functools
import itertools
import random
import socket
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

import operator_api
from resp import Client, ReplyError, encode

from harness.benchmarks import cache_work
from harness.benchmarks.complexity import check
from harness.cluster import Cluster, balanced, running
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.waiting import UNAVAILABLE, wait_until_idle
from server import Server

WAIT_RATIO_MAX = 1.5
MB = 1 << 20
LOOP = "local x = 0 for i = 1, tonumber(ARGV[1]) do x = x + i % 7 end"
EXPIRING_KEYS, FILL_SECONDS = 1_000_000, 20
STALLED_CLIENTS, MAXMEMORY_MB, PAGES, PAGE_BYTES = 1000, 100, 300, 100_000

# Stores the data for a heavy command, and returns the function that runs it.
Work = Callable[[Client], Callable[[], object]]


@dataclass
class Outcome:
    waits: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    elections: int = 0


def script(seconds: float, client: Client) -> Callable[[], object]:
    rounds, began = 5_000_000, time.monotonic()
    client.call("EVAL_RO", LOOP, 0, rounds)
    return functools.partial(client.call, "EVAL", f"redis.call('INCR', KEYS[1]) {LOOP}", 1, "runs", int(rounds * seconds / (time.monotonic() - began)))


def flush(client: Client) -> Callable[[], object]:
    cache_work.fill(client, 400_000)
    return functools.partial(client.call, "EVAL", cache_work.FLUSHES["prefix"], 0)


def union(client: Client) -> Callable[[], object]:
    for first in range(0, 2_000_000, 10_000):
        client.call("SADD", f"{{set}}:{first // 1_000_000}", *(f"m{number}" for number in range(first, first + 10_000)))
    return lambda: check(client.pipeline([("MULTI",), ("SUNIONSTORE", "{set}:all", "{set}:0", "{set}:1"), ("EXEC",)]))


def expiry(client: Client) -> Callable[[], object]:
    deadline = time.time() + FILL_SECONDS
    for first in range(0, EXPIRING_KEYS, 5000):
        check(client.pipeline([("SET", f"page:{number}", "x" * 100, "PXAT", int(deadline * 1000)) for number in range(first, first + 5000)]))
    time.sleep(max(deadline - time.time() - 0.5, 0))
    return functools.partial(time.sleep, 5)


def large_set(megabytes: int, client: Client) -> Callable[[], object]:
    request = encode(("SET", "large", random.Random(1).randbytes(megabytes * MB)))

    def send() -> None:
        client.send_raw(request)
        check([client.read()])

    return send


WORKS: dict[str, Work] = {
    "script-1s": functools.partial(script, 1), "script-3s": functools.partial(script, 3), "flush": flush, "union": union, "expiry": expiry,
    "set-50mb": functools.partial(large_set, 50), "set-150mb": functools.partial(large_set, 150),
}


def keep_asking(member: Server, command: str, is_over: threading.Event, outcome: Outcome) -> None:
    try:
        with member.client(120) as client:
            while not is_over.wait(0.005):
                began = time.monotonic()
                replies = client.pipeline([(command, f"counter:{member.port}")])
                outcome.waits.append(time.monotonic() - began)
                outcome.errors += [str(reply) for reply in replies if isinstance(reply, ReplyError)]
    except UNAVAILABLE as error:
        outcome.errors.append(repr(error))


def terms(cluster: Cluster) -> list[int]:
    """The Raft term of each shard. Redis has none."""
    member = cluster.members[0]
    return [shard["term"] or 0 for shard in operator_api.call(member, "GET", "/v1/shards")] if member.http_port else []


def measure(cluster: Cluster, served: list[Server], work: Work) -> Outcome:
    outcome, is_over = Outcome(), threading.Event()
    with cluster.client(120) as client:
        client.call("FLUSHALL")
        wait_until_idle(cluster)
        run_heavy = work(client)
        threads = [threading.Thread(target=keep_asking, args=(member, command, is_over, outcome))
                   for member, command in itertools.product(served, ("GET", "INCR"))]
        before = terms(cluster)
        for thread in threads:
            thread.start()
        try:
            time.sleep(0.3)
            run_heavy()
        except ReplyError as error:
            outcome.errors.append(str(error))
        finally:
            time.sleep(2)
            is_over.set()
            for thread in threads:
                thread.join()
    outcome.elections = max((new - old for old, new in zip(before, terms(cluster), strict=False)), default=0)
    return outcome


@contextlib.contextmanager
def stalled_clients(port: int, request: bytes) -> Iterator[None]:
    with contextlib.ExitStack() as stack:
        for _ in range(STALLED_CLIENTS):
            stack.enter_context(socket.create_connection(("127.0.0.1", port))).sendall(request)
        yield


def peak_with_stalled_readers(directory: str, protocol: str) -> int:
    """The most resident memory of any node of a cache."""
    cluster = Cluster.ringfort(directory, 3, ["--profile", "cache", "--maxmemory", f"{MAXMEMORY_MB}mb"], durability="none")
    memcached_port, keys = cluster.add_port("--memcached-port")[0], [f"page:{number}" for number in range(PAGES)]
    port, request = {
        "GET": (cluster.port, b"".join(encode(("GET", key)) for key in keys)),
        "memcached get": (memcached_port, f"get {' '.join(keys)}\r\n".encode()),
    }[protocol]
    with running(cluster), cluster.client() as client:
        page = b"".join(b'<li class="row">item %d</li>' % number for number in range(PAGE_BYTES // 29))
        check(client.pipeline([("SET", key, page + key.encode()) for key in keys]))
        with stalled_clients(port, request):
            peak, end = 0, time.monotonic() + 8
            while time.monotonic() < end:
                peak = max(peak, *(member.rss_bytes() for member in cluster.members))
                time.sleep(0.02)
            return peak


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rows", nargs="*", choices=WORKS, default=list(WORKS), help="the heavy commands (default all)")
    parser.add_argument("--nodes", nargs="+", type=positive(int), default=[3, 5], help="cluster sizes (default 3 5)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="samples per figure (default 3)")


def run(options: argparse.Namespace, directory: str) -> int:
    def samples(cluster: Cluster, served: list[Server], row: str) -> list[Outcome]:
        return [measure(cluster, served, WORKS[row]) for _ in range(options.rounds)]

    def longest_wait(outcomes: list[Outcome]) -> float:
        return statistics.median(max(outcome.waits) for outcome in outcomes)

    with running(cache_work.redis_with_replicas(directory)) as cluster:
        of_redis = {row: longest_wait(samples(cluster, cluster.members[:1], row)) for row in options.rows}
    missed = 0
    print_head("work", "nodes", "errors", "elections", "longest wait, s", "on Redis", "")
    for nodes, row in itertools.product(options.nodes, options.rows):
        with running(balanced(directory, nodes)) as cluster:
            outcomes = samples(cluster, cluster.members, row)
        errors, elected = [error for it in outcomes for error in it.errors], sum(it.elections for it in outcomes)
        holds = not errors and not elected and longest_wait(outcomes) <= WAIT_RATIO_MAX * of_redis[row]
        print_row(row, str(nodes), f"{len(errors)} {errors[0][:60]}" if errors else "0", str(elected), f"{longest_wait(outcomes):.2f}",
                  f"{of_redis[row]:.2f}", verdict(holds))
        missed += not holds
    print_head(f"{STALLED_CLIENTS} stalled readers", "resident, MB", "")
    for protocol in ("GET", "memcached get"):
        peak_mb = peak_with_stalled_readers(directory, protocol) / MB
        holds = peak_mb <= 1.5 * MAXMEMORY_MB + 32
        print_row(protocol, f"{peak_mb:.0f}", verdict(holds))
        missed += not holds
    return missed
