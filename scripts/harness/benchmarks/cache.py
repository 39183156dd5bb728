"""ringfort as a cache: miss ratios, eviction during failures, resident memory and the cost of eviction.

Parts:
  cluster    miss ratio of three nodes, and of three with one down, against one node
  peers      miss ratio of one node against Redis and Valkey with the same policy
  large      the same with 1 GB, for allkeys-lru and allkeys-lfu
  policy     allkeys-s3fifo against the best of Redis LRU, Redis LFU and memcached
  down       keys kept while a node is down and writes continue
  failover   hot keys kept after a failover
  resident   resident memory, and its peak, when value sizes change
  cpu        CPU time per SET into a full cache; nothing else should run meanwhile

--short runs cluster, down and failover with allkeys-lru and allkeys-s3fifo on a trace generated from --seed, in under a minute.

peers, large, policy and cpu need Redis 8.8, which comes from conda-forge through micromamba, as does Valkey 9.1. policy needs memcached, and
cpu needs redis-benchmark (Debian: memcached, redis-tools). REDIS8_SERVER, VALKEY_SERVER, MEMCACHED and REDIS_BENCHMARK name other programs.
"""

import argparse
import lzma
import os
import re
import shutil
import statistics
import subprocess
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import TypeVar

import bench
from resp import ProtocolError, ReplyError

import server as servers
from harness.cluster import Cluster
from harness.errors import Failed, UsageError
from harness.workloads import cache_scenarios as scenarios
from harness.workloads.cache_replay import Outcome, Pace, Trace, replay
from harness.workloads.cache_servers import MEMCACHED, MIB, ONE, REDIS, RINGFORT, THREE, VALKEY, Launcher, Setup, find_peer

# Targets. The first five are ratios of misses.
THREE_NODES_MAX = 1.05
ONE_DOWN_MAX = 1.10
AGAINST_REDIS_MAX = 1.02
NEW_POLICY_MAX = 1.0
NEW_POLICY_MEAN_MAX = 0.97
KEYS_KEPT_MIN = 0.85
HOT_KEYS_KEPT_MIN = 0.95
RESIDENT_FACTOR, PEAK_FACTOR, RESIDENT_SLACK_BYTES = 1.2, 1.5, 32 * MIB
CPU_AGAINST_REDIS_MAX = 1.0
CPU_AGAINST_NOT_FULL_MAX = 1.3

LRU, LFU, S3FIFO = "allkeys-lru", "allkeys-lfu", "allkeys-s3fifo"
POLICIES = [f"{keys}-{order}" for keys in ("allkeys", "volatile") for order in ("lru", "lfu", "s3fifo", "random")] + ["volatile-ttl"]
SHORT_PARTS = ["cluster", "down", "failover"]

# The cpu part writes new keys: 64-byte values, from a key space far larger than the cache.
CPU_MEMORY = 64 * MIB
CPU_SETS = 400_000
CPU_LOAD = ["-n", str(CPU_SETS), "-P", "16", "-r", "100000000", "-t", "set"]

T = TypeVar("T")
MEASUREMENT_ERRORS = (Failed, servers.StartError, OSError, ProtocolError, ReplyError)


class Run:
    """Runs measurements side by side and prints their tables. A replay that several parts need is run once."""

    def __init__(self, options: argparse.Namespace, traces: list[Trace], launcher: Launcher) -> None:
        self.options = options
        self.traces = traces
        self.launcher = launcher
        self.pool = ThreadPoolExecutor(options.jobs)
        self.replays: dict[tuple[Trace, Setup], Future[Outcome]] = {}
        self.missed = 0
        self.broken: list[str] = []
        self.columns = 0

    def replay(self, trace: Trace, setup: Setup) -> Future[Outcome]:
        if (trace, setup) not in self.replays:
            pace = Pace(self.options.pipeline, self.options.rate)
            self.replays[trace, setup] = self.pool.submit(replay, self.launcher, setup, trace, pace)
        return self.replays[trace, setup]

    def table(self, title: str, *head: str) -> None:
        self.columns = len(head)
        print(f"\n### {title}\n\n| {' | '.join(head)} | |\n|{'---|' * (len(head) + 1)}", flush=True)

    def row(self, labels: Sequence[str], judge: Callable[[], tuple[list[str], bool]]) -> None:
        """Prints one row. `judge` waits for its measurements, and returns the cells and whether the target is met."""
        try:
            cells, met = judge()
        except MEASUREMENT_ERRORS as error:
            cells, met = ["not measured"] * (self.columns - len(labels)), False
            self.broken.append(f"{', '.join(labels)}: {error}")
        self.missed += not met
        print(f"| {' | '.join([*labels, *cells])} | {'PASS' if met else 'FAIL'} |", flush=True)


def size_text(size: float) -> str:
    return f"{size / MIB:,.0f} MB"


def compare(futures: Iterable[Future[Outcome]]) -> tuple[list[Outcome], list[str]]:
    """Waits for replays. Returns their outcomes, and a cell for each."""
    outcomes = [future.result() for future in futures]
    errors = ["".join(f", {count:,} {word}" for word, count in outcome.errors.items()) for outcome in outcomes]
    return outcomes, [f"{outcome.miss_ratio:.2%} ({outcome.keys:,} keys{text})" for outcome, text in zip(outcomes, errors, strict=True)]


def part_cluster(run: Run) -> None:
    def judge(futures: list[Future[Outcome]]) -> tuple[list[str], bool]:
        outcomes, cells = compare(futures)
        three, down = (outcome.miss_ratio / outcomes[0].miss_ratio for outcome in outcomes[1:])
        met = three <= THREE_NODES_MAX and down <= ONE_DOWN_MAX and not any(outcome.errors for outcome in outcomes)
        return [*cells, f"{three:.3f}", f"{down:.3f}"], met

    memory = run.options.memory
    rows = {(trace, policy): [run.replay(trace, Setup(kind, policy, memory)) for kind in RINGFORT]
            for trace in run.traces for policy in run.options.policy}
    run.table(f"Miss ratio of three nodes, {size_text(memory)} per node", "trace", "policy", *RINGFORT,
              f"three / one, at most {THREE_NODES_MAX:.2f}", f"one down / one, at most {ONE_DOWN_MAX:.2f}")
    for (trace, policy), futures in rows.items():
        run.row([trace.name, policy], partial(judge, futures))


def against_peers(run: Run, memory: int, policies: list[str]) -> None:
    def judge(futures: list[Future[Outcome]]) -> tuple[list[str], bool]:
        (ours, redis, *_), cells = compare(futures)
        ratio = ours.miss_ratio / redis.miss_ratio
        return [*cells, f"{ratio:.3f}"], ratio <= AGAINST_REDIS_MAX and not ours.errors

    kinds = [ONE, REDIS, *([VALKEY] if VALKEY in run.launcher.programs else [])]
    rows = {(trace, policy): [run.replay(trace, Setup(kind, policy, memory)) for kind in kinds] for trace in run.traces for policy in policies}
    run.table(f"Miss ratio against other servers, {size_text(memory)}", "trace", "policy", *kinds, f"one node / Redis, at most {AGAINST_REDIS_MAX:.2f}")
    for (trace, policy), futures in rows.items():
        run.row([trace.name, policy], partial(judge, futures))


def part_peers(run: Run) -> None:
    against_peers(run, run.options.memory, [policy for policy in run.options.policy if not policy.endswith("s3fifo")])


def part_large(run: Run) -> None:
    against_peers(run, run.options.large_memory, [policy for policy in run.options.policy if policy in (LRU, LFU)])


def part_policy(run: Run) -> None:
    def ratio(futures: list[Future[Outcome]]) -> float:
        ours, *others = (future.result().miss_ratio for future in futures)
        return ours / min(others)

    def judge(futures: list[Future[Outcome]]) -> tuple[list[str], bool]:
        (ours, *_), cells = compare(futures)
        return [*cells, f"{ratio(futures):.3f}", f"{NEW_POLICY_MAX:.2f}"], ratio(futures) <= NEW_POLICY_MAX and not ours.errors

    def judge_mean() -> tuple[list[str], bool]:
        mean = statistics.mean(map(ratio, rows.values()))
        return ["", "", "", "", f"{mean:.3f}", f"{NEW_POLICY_MEAN_MAX:.2f}"], mean <= NEW_POLICY_MEAN_MAX

    memory = run.options.memory
    setups = [Setup(ONE, S3FIFO, memory), Setup(REDIS, LRU, memory), Setup(REDIS, LFU, memory), Setup(MEMCACHED, LRU, memory)]
    rows = {trace: [run.replay(trace, setup) for setup in setups] for trace in run.traces}
    run.table(f"Miss ratio of {S3FIFO}, {size_text(memory)}", "trace", ONE, "Redis LRU", "Redis LFU", MEMCACHED, "one node / best other", "at most")
    for trace, futures in rows.items():
        run.row([trace.name], partial(judge, futures))
    run.row(["mean"], judge_mean)


def keys_kept(run: Run, title: str, scenario: Callable[[Launcher, Setup], scenarios.Kept], policies: list[str], least: float) -> None:
    def judge(future: Future[scenarios.Kept]) -> tuple[list[str], bool]:
        kept = future.result()
        share = kept.after / kept.before if kept.before else 0.0
        return [f"{kept.before:,}", f"{kept.after:,}", f"{share:.1%}"], share >= least

    rows = {policy: run.pool.submit(scenario, run.launcher, Setup(THREE, policy, run.options.memory)) for policy in policies}
    run.table(f"{title}, {size_text(run.options.memory)} per node", "policy", "before", "after", f"kept, at least {least:.0%}")
    for policy, future in rows.items():
        run.row([policy], partial(judge, future))


def part_down(run: Run) -> None:
    keys_kept(run, "Keys kept with a node down", scenarios.keys_with_a_node_down, run.options.policy, KEYS_KEPT_MIN)


def part_failover(run: Run) -> None:
    by_access = [policy for policy in run.options.policy if not policy.endswith(("random", "ttl"))]
    keys_kept(run, "Hot keys kept after a failover", scenarios.hot_keys_after_a_failover, by_access, HOT_KEYS_KEPT_MIN)


def part_resident(run: Run) -> None:
    memory, seconds = run.options.resident_memory, run.options.settle_seconds
    settled_max, peak_max = (factor * memory + RESIDENT_SLACK_BYTES for factor in (RESIDENT_FACTOR, PEAK_FACTOR))

    def judge(future: Future[scenarios.Resident]) -> tuple[list[str], bool]:
        resident = future.result()
        return [size_text(resident.settled), size_text(resident.peak)], resident.settled <= settled_max and resident.peak <= peak_max

    rows = {(shift, kind): run.pool.submit(scenarios.resident_after_a_shift, run.launcher, Setup(kind, shift.policy, memory), shift, seconds)
            for shift in scenarios.SHIFTS for kind in (ONE, THREE)}
    run.table(f"Resident memory when value sizes change, {size_text(memory)} per node", "values", "policy", "nodes",
              f"after {seconds:.0f} s, at most {size_text(settled_max)}", f"peak, at most {size_text(peak_max)}")
    for (shift, kind), future in rows.items():
        run.row([shift.name, shift.policy, kind], partial(judge, future))


def evicted_keys(group: Cluster) -> int:
    total = 0
    for member in group.members:
        with member.client() as client:
            total += sum(map(int, re.findall(rb"^evicted_keys:(\d+)", client.call("INFO", "stats"), re.MULTILINE)))
    return total


def cpu_per_set(group: Cluster, is_full: bool) -> float:
    """CPU microseconds per SET of all processes of a cache. Checks that it evicts if, and only if, it is meant to be full."""
    if not is_full:
        with group.client() as client:
            client.call("FLUSHALL")
    # Background work that is left from before must not count for this round.
    time.sleep(0.5)
    before = evicted_keys(group)
    _, seconds = bench.benchmark(group, CPU_LOAD)
    evicted = evicted_keys(group) - before
    if (evicted < CPU_SETS / 2) if is_full else evicted:
        raise Failed(f"{group.name} evicted {evicted:,} keys during {CPU_SETS:,} SETs")
    return float(seconds * 1e6 / CPU_SETS)


def part_cpu(run: Run) -> None:
    def judge(ours: Setup, other: Setup, limit: float | None) -> tuple[list[str], bool]:
        """Without a limit the figure is only shown, and is that of a cluster-aware client."""
        with run.launcher.run(ours) as first, run.launcher.run(other) as second:
            if not limit:
                first.use_cluster_port()
                second.use_cluster_port()
            sides = [(first, True), (second, other.memory == CPU_MEMORY)]
            for group, _ in sides * 3:
                bench.benchmark(group, CPU_LOAD)
            samples: list[list[float]] = [[], []]
            for number in range(run.options.rounds):
                for side in (1, 0) if number % 2 else (0, 1):
                    samples[side].append(cpu_per_set(*sides[side]))
        ratio = statistics.median(samples[0]) / statistics.median(samples[1])
        cells = [f"{statistics.median(side):.2f} ({min(side):.2f} to {max(side):.2f})" for side in samples]
        return [*cells, f"{ratio:.2f}", f"{limit:.2f}" if limit else "none"], not limit or ratio <= limit

    run.table(f"CPU microseconds per SET into a full cache, pipeline 16, median of {run.options.rounds} rounds",
              "comparison", "policy", "full ringfort", "the other", "ratio", "at most")
    for policy in (policy for policy in run.options.policy if policy in (LRU, LFU, S3FIFO)):
        redis = Setup(REDIS, LRU if policy == S3FIFO else policy, CPU_MEMORY)
        run.row([f"one node against Redis with {redis.policy}", policy], partial(judge, Setup(ONE, policy, CPU_MEMORY), redis, CPU_AGAINST_REDIS_MAX))
        not_full = Setup(THREE, policy, 16 * CPU_MEMORY)
        for port, limit in (("plain", CPU_AGAINST_NOT_FULL_MAX), ("cluster", None)):
            run.row([f"three nodes against three not full, {port} port", policy], partial(judge, Setup(THREE, policy, CPU_MEMORY), not_full, limit))


# Each part, with the other servers that it starts.
PARTS: dict[str, tuple[Callable[[Run], None], list[str]]] = {
    "cluster": (part_cluster, []),
    "peers": (part_peers, [REDIS, VALKEY]),
    "large": (part_large, [REDIS, VALKEY]),
    "policy": (part_policy, [REDIS, MEMCACHED]),
    "down": (part_down, []),
    "failover": (part_failover, []),
    "resident": (part_resident, []),
    "cpu": (part_cpu, [REDIS]),
}
REPLAYING_PARTS = {"cluster", "peers", "large", "policy"}


def size(text: str) -> int:
    """Bytes of a size such as 32mb or 1gb."""
    match = re.fullmatch(r"([1-9]\d*)([mg])b", text.lower())
    if not match:
        raise argparse.ArgumentTypeError(f"{text!r} is not a size such as 32mb or 1gb")
    return int(match[1]) << (20 if match[2] == "m" else 30)


def at_least(least: int) -> Callable[[str], int]:
    def number(text: str) -> int:
        if int(text) < least:
            raise argparse.ArgumentTypeError(f"must be at least {least}")
        return int(text)

    return number


def names(known: Iterable[str]) -> Callable[[str], list[str]]:
    def listed(text: str) -> list[str]:
        if unknown := [name for name in text.split(",") if name not in known]:
            raise argparse.ArgumentTypeError(f"{unknown[0]!r} is not one of {', '.join(known)}")
        return text.split(",")

    return listed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("traces", nargs="*", metavar="TRACE", help="a file with one key per line, plain or .xz")
    parser.add_argument("--parts", type=names(PARTS), action="extend", help=f"any of {','.join(PARTS)} (default all)")
    parser.add_argument("--policy", type=names(POLICIES), action="extend", help="eviction policies, separated by commas (default all)")
    parser.add_argument("--memory", type=size, default="32mb", help="maxmemory (default 32mb)")
    parser.add_argument("--large-memory", type=size, default="1gb", help="maxmemory in the part large (default 1gb)")
    parser.add_argument("--resident-memory", type=size, default="256mb", help="maxmemory in the part resident (default 256mb)")
    parser.add_argument("--requests", type=at_least(0), help="replay only this many requests of a trace; 0 for all (default 300000, 60000 with --short)")
    parser.add_argument("--rate", type=at_least(0), default=5000, help="requests per second of a replay at most; 0 for no limit (default 5000)")
    parser.add_argument("--pipeline", type=at_least(1), default=16, help="GETs that a replay sends together (default 16)")
    parser.add_argument("--jobs", type=at_least(1), default=3 * (os.cpu_count() or 1), help="measurements side by side (default 3 per processor)")
    parser.add_argument("--rounds", type=at_least(1), default=7, help="of the part cpu (default 7)")
    parser.add_argument("--settle-seconds", type=at_least(0), default=60, help="wait before resident memory is read (default 60)")
    parser.add_argument("--durability", choices=("none", "everysec", "always"), default="everysec", help="of ringfort (default everysec)")


def prepare(options: argparse.Namespace) -> list[Trace]:
    """Completes the options, and returns the traces."""
    options.parts = options.parts or (SHORT_PARTS if options.short else list(PARTS))
    options.policy = options.policy or ([LRU, S3FIFO] if options.short else POLICIES)
    traces = [Trace.generate(options.seed, options.requests or 60_000)] if options.short else []
    for path in options.traces:
        try:
            traces.append(Trace.read(path, 300_000 if options.requests is None else options.requests))
        except (OSError, EOFError, ValueError, lzma.LZMAError) as error:
            raise UsageError(f"cannot read the trace {path}: {error}") from error
    if not traces and REPLAYING_PARTS.intersection(options.parts):
        raise UsageError("name a trace, or use --short")
    if "cpu" in options.parts and not shutil.which(os.environ.get("REDIS_BENCHMARK", "redis-benchmark")):
        raise UsageError("the part cpu needs redis-benchmark (Debian: redis-tools)")
    return traces


def find_peers(parts: list[str]) -> dict[str, str]:
    """The programs that the parts need. Valkey is shown for comparison only, and may be missing."""
    programs = {}
    for kind in dict.fromkeys(kind for part in parts for kind in PARTS[part][1]):
        program = shutil.which(find_peer(kind) or "")
        if program:
            programs[kind] = os.path.abspath(program)
            version = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
            print(f"cache: {version.split(' sha=')[0].strip()}")
        elif kind == VALKEY:
            print("cache: Valkey is not available, and is left out")
        else:
            raise Failed(f"{kind} is not available; leave out the parts that need it with --parts")
    return programs


def run(options: argparse.Namespace, directory: str) -> int:
    traces = prepare(options)
    launcher = Launcher(directory, find_peers(options.parts), options.durability)
    state = Run(options, traces, launcher)
    for trace in traces:
        print(f"cache: trace {trace.name}: {len(trace.keys):,} requests, {len(set(trace.keys)):,} keys")
    try:
        for name in options.parts:
            PARTS[name][0](state)
    finally:
        launcher.close()
        state.pool.shutdown(cancel_futures=True)
        for why in state.broken:
            print(f"\ncache: not measured: {why.strip()}")
    if state.broken:
        raise Failed(f"{len(state.broken)} of the rows could not be measured")
    return state.missed
