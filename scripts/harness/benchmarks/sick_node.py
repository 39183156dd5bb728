"""What clients notice when one node is killed, hangs, is cut off, or has a bad disk or link.

The fault hits the Sentinel master, or with --leader the group's leader.
Clients of all nodes send GET, SET, MULTI, scripts and BRPOP, and those of the healthy nodes are measured.
Targets: no error, no acknowledged write lost, no wait above 2 s, and from 5 s after the fault 0.8 of the throughput after a kill.
With --sentinel-clients, redis-py, ioredis and
redis-rb also write through Sentinel, with a socket timeout and otherwise default options. Each must write again within that timeout plus 3 s.

Needs root, iproute2, nftables and a C compiler. --short reports the times without a target, and fails on an error reply.
"""

import argparse
import contextlib
import random
import shlex
import statistics
import threading
import time
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path

from resp import Client, ReplyError

import server as servers
from harness.checks import sentinel
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.waiting import UNAVAILABLE
from harness.workloads.sick_cluster import FAULTS, PORT, SENTINEL_PORT, SickCluster, sick_cluster

SHORT_DEFAULTS = {"rounds": 1, "seconds": 6.0, "faults": "full-disk,slow-sync,packet-loss"}
KINDS = ("GET", "SET", "MULTI", "script", "BRPOP")
KEYS, COUNTERS = 1000, 100
SCRIPT = "redis.call('INCR', KEYS[1]) return redis.call('DECR', KEYS[2])"
WARM_UP_SECONDS, SETTLED_SECONDS = 2.0, 5.0
WAIT_SECONDS_MAX, THROUGHPUT_MIN = 2.0, 0.8
SOCKET_TIMEOUT_SECONDS = 1.0
GAP_SECONDS_MAX = SOCKET_TIMEOUT_SECONDS + 3


@dataclass
class Outcome:
    """The requests of some clients."""

    errors: list[str] = field(default_factory=list)
    # When each has begun and ended.
    times: list[tuple[float, float]] = field(default_factory=list)
    # From SETTLED_SECONDS after the fault on.
    per_second: float = 0.0
    # The longest time without a successful write, for each Sentinel client.
    gaps: list[float] = field(default_factory=list)
    # The acknowledged increments of each key, also those of the sick node's clients.
    counts: dict[str, int] = field(default_factory=dict)


def request(kind: str, rng: random.Random, value: bytes) -> list[tuple[str | int | bytes, ...]]:
    one, other = rng.randrange(KEYS), rng.randrange(KEYS)
    match kind:
        case "GET":
            return [("GET", f"string{one}")]
        case "SET":
            return [("SET", f"string{one}", value)]
        case "MULTI":
            return [("MULTI",), ("INCR", f"counter{one}"), ("DECR", f"counter{other}"), ("EXEC",)]
        case "script":
            return [("EVAL", SCRIPT, 2, f"counter{one}", f"counter{other}")]
    return [("LPUSH", f"queue{one}", "job"), ("BRPOP", f"queue{one}", 1)]


def count(client: Client, key: str, outcome: Outcome) -> None:
    began = time.time()
    (reply,) = client.pipeline([("INCR", key)])
    outcome.times.append((began, time.time()))
    if isinstance(reply, ReplyError):
        outcome.errors.append(f"INCR: {reply}")
    else:
        outcome.counts[key] = outcome.counts.get(key, 0) + 1


def check_counts(host: str, counts: dict[str, int]) -> None:
    with Client(PORT, host=host) as client:
        found = client.pipeline([("GET", key) for key in counts])
    if lost := [key for key, value in zip(counts, found, strict=True) if isinstance(value, ReplyError) or int(value or 0) < counts[key]]:
        raise Failed(f"acknowledged increments of {len(lost)} keys cannot be read, such as {lost[0]!r}")


def work(host: str, kind: str, options: argparse.Namespace, stop: threading.Event, outcome: Outcome) -> None:
    rng = random.Random(f"{options.seed} {host[-2:]} {kind}")
    value = rng.randbytes(options.value_bytes)
    try:
        with Client(PORT, host=host) as client:
            while not stop.is_set():
                began = time.time()
                outcome.errors += [f"{kind}: {reply}" for reply in client.pipeline(request(kind, rng, value)) if isinstance(reply, ReplyError)]
                outcome.times.append((began, time.time()))
                if kind == "SET":
                    count(client, f"count {host} {rng.randrange(COUNTERS)}", outcome)
    except UNAVAILABLE as error:
        outcome.errors.append(f"{kind}: {error!r}")


def start_writers(cluster: SickCluster, sick: int, commands: dict[str, list[str]], stack: contextlib.ExitStack) -> list[sentinel.Client]:
    """They ask the sentinel of the sick node first, which is the worst case."""
    addresses = ",".join(f"{host}:{SENTINEL_PORT}" for host in cluster.hosts[sick:] + cluster.hosts[:sick])
    environment = servers.clean_environment(SENTINELS=addresses, TIMEOUT_SECONDS=str(SOCKET_TIMEOUT_SECONDS), DEFAULT_OPTIONS="1")
    environment.pop("PYTHONPATH", None)
    writers = []
    for name, command in commands.items():
        writers.append(sentinel.Client(name, command, environment, cluster.directory))
        stack.callback(writers[-1].process.wait)
        stack.callback(writers[-1].process.kill)
    sentinel.await_clients(writers, time.time())
    return writers


def measure(fault: str, options: argparse.Namespace, commands: dict[str, list[str]], directory: Path) -> Outcome:
    with sick_cluster(directory, shlex.split(options.flags), options.nodes) as cluster, contextlib.ExitStack() as stack:
        master, outcome, stop, stop_sick = cluster.master(), Outcome(), threading.Event(), threading.Event()
        sick = cluster.leader() if options.leader else master
        stack.callback(stop.set)
        stack.callback(stop_sick.set)
        writers, measured = start_writers(cluster, sick, commands, stack), []
        for node, host in enumerate(cluster.hosts):
            for kind in KINDS:
                until, into = (stop_sick, Outcome(counts=outcome.counts)) if node == sick else (stop, outcome)
                thread = threading.Thread(target=work, args=(host, kind, options, until, into), daemon=True)
                thread.start()
                measured += [thread] * (node != sick)
        time.sleep(WARM_UP_SECONDS)
        cluster.inject(fault, sick, master)
        began = time.time()
        time.sleep(SETTLED_SECONDS - 1)
        # They would compete for the CPU, which they cannot after a kill.
        stop_sick.set()
        time.sleep(max(began + options.seconds - time.time(), 1.5))
        stop.set()
        ended = time.time()
        for thread in measured:
            thread.join()
        outcome.per_second = sum(began + SETTLED_SECONDS < at <= ended for _, at in outcome.times) / (ended - began - SETTLED_SECONDS)
        for writer in writers:
            successes = [at for at, result in writer.results() if result == "ok"]
            outcome.gaps.append(max(later - earlier for earlier, later in pairwise([*successes, time.time()])))
        check_counts(cluster.hosts[sick - 1], outcome.counts.copy())
        return outcome


def fault_list(text: str) -> list[str]:
    if unknown := set(text.split(",")) - set(FAULTS):
        raise argparse.ArgumentTypeError(f"unknown faults: {', '.join(sorted(unknown))}")
    return text.split(",")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--faults", type=fault_list, default=",".join(FAULTS), help="default: %(default)s")
    parser.add_argument("--nodes", type=int, choices=range(3, 10), default=3, help="default: %(default)s")
    parser.add_argument("--rounds", type=positive(int), default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=positive(float), default=10.0, help="how long a fault lasts (default %(default)s)")
    parser.add_argument("--value-bytes", type=positive(int), default=1000, help="default: %(default)s")
    parser.add_argument("--flags", default="", help="for the nodes, such as --flags='--durability always'")
    parser.add_argument("--leader", action="store_true", help="hit the Raft leader instead of the Sentinel master")
    parser.add_argument("--sentinel-clients", action="store_true", help="needs what `scripts/run sentinel` needs")


def run(options: argparse.Namespace, directory: str) -> int | None:
    commands = {name: command for name, command in sentinel.install_clients().items() if name in sentinel.WRITERS} if options.sentinel_clients else {}
    outcomes: dict[str, list[Outcome]] = {fault: [] for fault in options.faults}
    for number in range(options.rounds):
        for fault, rounds in outcomes.items():
            rounds.append(measure(fault, options, commands, Path(directory, f"{fault}-{number}")))
    rates = {fault: statistics.median(it.per_second for it in rounds) for fault, rounds in outcomes.items()}
    print_head("fault", "errors", "longest wait", "requests/s", "against a kill", *commands, "")
    missed, all_errors = 0, []
    for fault, rounds in outcomes.items():
        errors = [f"{fault}: {error}" for it in rounds for error in it.errors]
        wait = max(ended - began for it in rounds for began, ended in it.times)
        share = rates[fault] / rates["kill"] if rates.get("kill") else None
        gaps = [max(of_client) for of_client in zip(*(it.gaps for it in rounds), strict=True)]
        holds = not errors and wait <= WAIT_SECONDS_MAX and (share is None or share >= THROUGHPUT_MIN) and all(gap <= GAP_SECONDS_MAX for gap in gaps)
        cells = [str(len(errors)), f"{wait:.2f} s", f"{rates[fault]:,.0f}", "" if share is None else f"{share:.2f}", *(f"{gap:.1f} s" for gap in gaps)]
        print_row(fault, *cells, "" if options.short else verdict(holds))
        missed += not holds
        all_errors += errors
    if all_errors:
        raise Failed(f"clients of healthy nodes got errors: {'; '.join(sorted(set(all_errors))[:5])}")
    return None if options.short else missed
