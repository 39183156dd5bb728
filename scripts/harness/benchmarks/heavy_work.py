"""What other clients notice while one runs a heavy command.

The heavy work is long scripts, mass expiry and eviction, flushes and large SETs.
Three and five nodes run beside Redis 8.8 with two replicas. A reader and a writer of small keys are connected to each node.
Targets: no error, no election, and a longest wait of at most 1.5 times that on Redis.
"""

import argparse
import functools
import itertools
import random
import shlex
import statistics
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field

import groups
import operator_api
from resp import Client, ReplyError, encode

from harness.benchmarks import cache_work
from harness.benchmarks.complexity import check
from harness.cluster import Cluster, balanced, running, wait_until_idle
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.waiting import UNAVAILABLE
from server import Server

WAIT_RATIO_MAX = 1.5
MB = 1 << 20
LOOP = "local x = 0 for i = 1, tonumber(ARGV[1]) do x = x + i % 7 end"
SMALL_KEYS, FILL_SECONDS = 1_000_000, 20
# The controller reacts to uneven sizes within this time.
SKEW_SECONDS = 6

# Stores the data for a heavy command, and returns the function that runs it.
Work = Callable[[Client], Callable[[], object]]


@dataclass
class Outcome:
    waits: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    elections: int = 0
    # Leadership transfers and divisions begin a term too.
    terms: int = 0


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


def fill(client: Client, *options: str | int) -> None:
    for first in range(0, SMALL_KEYS, 5000):
        check(client.pipeline([("SET", f"page:{number}", "x" * 100, *options) for number in range(first, first + 5000)]))


def expiry(client: Client) -> Callable[[], object]:
    deadline = time.time() + FILL_SECONDS
    fill(client, "PXAT", int(deadline * 1000))
    time.sleep(max(deadline - time.time() - 0.5, 0))
    return functools.partial(time.sleep, 5)


def eviction(client: Client) -> Callable[[], object]:
    client.call("CONFIG", "SET", "maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
    fill(client)

    def shrink() -> None:
        client.call("CONFIG", "SET", "maxmemory", "30mb")
        deadline = time.monotonic() + FILL_SECONDS
        while client.call("DBSIZE") > SMALL_KEYS * 0.7:
            if time.monotonic() > deadline:
                raise Failed("most keys of the node should have been evicted")
            time.sleep(0.5)
        client.call("CONFIG", "SET", "maxmemory", 0)

    return shrink


def flush_all(client: Client) -> Callable[[], object]:
    fill(client)
    return functools.partial(client.call, "FLUSHALL", "ASYNC")


def large_set(megabytes: int, client: Client, in_multi: bool = False) -> Callable[[], object]:
    command = ("SET", "large", random.Random(1).randbytes(megabytes * MB))
    requests = [encode(it) for it in ([("MULTI",), command, ("EXEC",)] if in_multi else [command])]

    def send() -> None:
        for request in requests:
            client.send_raw(request)
            check([client.read()])

    return send


WORKS: dict[str, Work] = {
    "script-1s": functools.partial(script, 1), "script-3s": functools.partial(script, 3), "flush": flush, "union": union, "expiry": expiry,
    "eviction": eviction, "flushall": flush_all, "set-50mb": functools.partial(large_set, 50), "set-150mb": functools.partial(large_set, 150),
    "multi-150mb": functools.partial(large_set, 150, in_multi=True),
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


def elections(cluster: Cluster) -> int:
    return int(sum(groups.total(groups.metrics(member), "ringfort_elections_total") for member in cluster.members if member.http_port))


def wait_for_moves(cluster: Cluster) -> None:
    """Large keys make a cluster of more than three nodes move shards, which also raises their terms."""
    before = None
    while len(cluster.members) > 3 and before != (before := terms(cluster)):
        time.sleep(SKEW_SECONDS)


def measure(cluster: Cluster, served: list[Server], work: Work) -> Outcome:
    outcome, is_over = Outcome(), threading.Event()
    with cluster.client(120) as client:
        client.call("FLUSHALL")
        wait_until_idle(cluster)
        run_heavy = work(client)
        if work is not expiry:
            wait_for_moves(cluster)
        threads = [threading.Thread(target=keep_asking, args=(member, command, is_over, outcome))
                   for member, command in itertools.product(served, ("GET", "INCR"))]
        before, elected = terms(cluster), elections(cluster)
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
    outcome.elections = elections(cluster) - elected
    outcome.terms = max((new - old for old, new in zip(before, terms(cluster), strict=False)), default=0)
    return outcome


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rows", nargs="*", choices=WORKS, default=list(WORKS), help="the heavy commands (default all)")
    parser.add_argument("--nodes", nargs="+", type=positive(int), default=[3, 5], help="cluster sizes (default 3 5)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="samples per figure (default 3)")
    parser.add_argument("--flags", default="", help="for the nodes, such as --flags='--profile cache'")


def run(options: argparse.Namespace, directory: str) -> int:
    def samples(cluster: Cluster, served: list[Server], row: str) -> list[Outcome]:
        return [measure(cluster, served, WORKS[row]) for _ in range(options.rounds)]

    def longest_wait(outcomes: list[Outcome]) -> float:
        return statistics.median(max(outcome.waits) for outcome in outcomes)

    with running(Cluster.redis_8(directory, replicas=2)) as cluster:
        of_redis = {row: longest_wait(samples(cluster, cluster.members[:1], row)) for row in options.rows}
    missed = 0
    print_head("work", "nodes", "errors", "elections", "new terms", "longest wait, s", "on Redis", "")
    for nodes, row in itertools.product(options.nodes, options.rows):
        with running(balanced(directory, nodes, shlex.split(options.flags), "none" if "--profile cache" in options.flags else "everysec")) as cluster:
            outcomes = samples(cluster, cluster.members, row)
        errors, elected = [error for it in outcomes for error in it.errors], sum(it.elections for it in outcomes)
        holds = not errors and not elected and longest_wait(outcomes) <= WAIT_RATIO_MAX * of_redis[row]
        print_row(row, str(nodes), f"{len(errors)} {errors[0][:60]}" if errors else "0", str(elected), str(sum(it.terms for it in outcomes)),
                  f"{longest_wait(outcomes):.2f}", f"{of_redis[row]:.2f}", verdict(holds))
        missed += not holds
    return missed
