"""Round trips per command and per pipeline on three distant nodes, reads among writes, and transactions on a hot key.

A command's round trips are its duration divided by that of a PING through the same relay. Every reply is compared with the one that Redis would give.
With SHARE_GROUPS=no, commands span groups as in a larger cluster.
--short checks all replies, and times a few rows at 50 ms against generous limits.
"""

import argparse
import itertools
import random
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import groups
from resp import Client, encode

from harness.cluster import Cluster, running
from harness.delay_relay import DelayRelay
from harness.errors import Failed
from harness.flags import positive
from harness.key_placement import Keys
from harness.report import print_head, print_row, verdict
from harness.workloads import hot_key, read_mix
from harness.workloads.mixed_pipeline import INCR_TWO, OK, Command, Mix, Pipeline, multi

NODES = 3
# The leaders of a command's keys. With one group, the client uses a follower, and otherwise node 0.
ONE_KEY = [(node,) for node in range(NODES)]
TWO_KEYS = list(itertools.product(range(NODES), repeat=2))
PIPELINE_LENGTH, MIXED_LENGTH = 20, 60
# Before each sample, so that it does not wait for the rest of the previous commit.
PAUSE_ROUND_TRIPS = 2
HOT_KEY_RTT_SECONDS = 0.002
HOT_KEY_SHARE_MIN = 1 / 3
READ_LEASES = "local-reads"
# Until the leases that were granted before a change of that setting have ended.
LEASE_SECONDS_MAX = 1.5
READ_ROUND_TRIPS_MAX = 0.1
INCR_ONE = "return redis.call('INCR', KEYS[1])"
INCR_UNDECLARED = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', ARGV[1])}"


class Probe:
    """A client of one node. Each workload takes the leaders of its keys, runs once on new keys, and returns the seconds it took."""

    def __init__(self, group: Cluster, relay: DelayRelay, relayed_port: int, seed: int) -> None:
        self.group = group
        self.relay = relay
        self.relayed_port = relayed_port
        self.seed = seed
        self.draw = random.Random(seed)
        self.keys = Keys(group, self.draw)
        self.client = self._connect()
        self.rtt_seconds = 0.0

    def _connect(self) -> Client:
        """To the first node, unless it leads all keys."""
        client: Client = self.group.members[-1 if self.keys.leading == [0] else 0].client()
        return client

    def set_rtt(self, seconds: float) -> None:
        self.relay.set_delay(seconds / 2)
        pings = []
        with Client(self.relayed_port) as client:
            for _ in range(9):
                started = time.monotonic()
                client.call("PING")
                pings.append(time.monotonic() - started)
        # The fastest, because a PING that a busy machine delayed would make every command look cheaper.
        self.rtt_seconds = min(pings)

    def set_read_leases(self, enabled: bool) -> None:
        """Does nothing if the program has no such setting: its leaders then answer all reads."""
        if groups.configure(self.group, READ_LEASES, "yes" if enabled else "no"):
            time.sleep(LEASE_SECONDS_MAX)

    def round_trips(self, row: "Row", samples: int) -> float:
        # Leadership may have moved since the last row.
        self.keys = Keys(self.group, self.draw)
        self.client.close()
        self.client = self._connect()
        seconds = [statistics.median(row.workload(self, *placement) for _ in range(samples)) for placement in row.placements]
        return row.summarize(seconds) / self.rtt_seconds

    def timed(self, *pipelines: Pipeline) -> float:
        """Sends each pipeline when the previous one has been answered."""
        time.sleep(PAUSE_ROUND_TRIPS * self.rtt_seconds)
        started = time.monotonic()
        replies = [self.client.pipeline([command for command, _ in pipeline]) for pipeline in pipelines]
        seconds = time.monotonic() - started
        for (command, expected), reply in zip(itertools.chain(*pipelines), itertools.chain(*replies), strict=True):
            expect(command, reply, expected)
        return seconds

    def get(self, node: int) -> float:
        return self.timed([(["GET", self.keys.led_by(node)], None)])

    def set(self, node: int) -> float:
        return self.timed([(["SET", self.keys.led_by(node), "v"], OK)])

    def mget(self, node: int) -> float:
        return self.timed([(["MGET", *self.keys.spread(10, node)], [None] * 10)])

    def mset(self, node: int) -> float:
        return self.timed([(["MSET", *(word for key in self.keys.spread(10, node) for word in (key, "v"))], OK)])

    def transaction(self, *nodes: int) -> float:
        return self.timed(self._transaction(nodes))

    def script(self, *nodes: int) -> float:
        return self.timed(self._script(nodes))

    def undeclared(self, *nodes: int) -> float:
        return self.timed([(["EVAL", INCR_UNDECLARED, 1, *map(self.keys.led_by, nodes)], [1, 1])])

    def watch(self, node: int) -> float:
        key = self.keys.led_by(node)
        return self.timed([(["WATCH", key], OK)], [(["GET", key], None)], multi((["SET", key, "v"], OK)))

    def rename(self, *nodes: int) -> float:
        source, target = map(self.keys.led_by, nodes)
        self.client.call("SET", source, "v")
        return self.timed([(["RENAME", source, target], OK)])

    def wake(self, node: int) -> float:
        key = self.keys.led_by(node)
        with self.group.members[1].client() as worker:
            worker.send_raw(encode(["BRPOP", key, 0]))
            time.sleep(2 * PAUSE_ROUND_TRIPS * self.rtt_seconds)
            started = time.monotonic()
            self.client.send_raw(encode(["LPUSH", key, "v"]))
            expect(["BRPOP", key, 0], worker.read(), [key.encode(), b"v"])
            seconds = time.monotonic() - started
        expect(["LPUSH", key, "v"], self.client.read(), 1)
        return seconds

    def sets(self) -> float:
        return self.timed([(["SET", key, "v"], OK) for key in self.keys.spread(PIPELINE_LENGTH)])

    def enqueue(self, *nodes: int) -> float:
        job, queue = map(self.keys.led_by, nodes)
        return self.timed([(["SET", job, "v"], OK), (["LPUSH", queue, job], 1)])

    def transactions(self) -> float:
        return self._many(self._transaction)

    def scripts(self) -> float:
        return self._many(self._script)

    def mixed(self, variant: int, multi_key: int, messages_last: int = False) -> float:
        draw = random.Random(f"{self.seed}/{variant}")
        pipeline = Mix(self.keys, draw).pipeline(MIXED_LENGTH, bool(multi_key))
        return self.timed(sorted(pipeline, key=lambda step: messages_last and step[0][0] == "PUBLISH"))

    def _transaction(self, nodes: Sequence[int]) -> Pipeline:
        return multi(*((["INCR", self.keys.led_by(node)], 1) for node in nodes))

    def _script(self, nodes: Sequence[int]) -> Pipeline:
        keys = [self.keys.led_by(node) for node in nodes]
        return [(["EVAL", INCR_ONE, 1, *keys], 1)] if len(keys) == 1 else [(["EVAL", INCR_TWO, 2, *keys], [1, 1])]

    def _many(self, make: Callable[[Sequence[int]], Pipeline]) -> float:
        return self.timed([step for nodes in itertools.islice(itertools.cycle(TWO_KEYS), PIPELINE_LENGTH) for step in make(nodes)])


def expect(command: Command, reply: object, expected: object) -> None:
    if reply != expected:
        raise Failed(f"{' '.join(map(str, command))} returned {reply!r}, expected {expected!r}")


@dataclass(frozen=True)
class Row:
    title: str
    workload: Callable[..., float]
    # The workload's arguments, for each case that the figure covers.
    placements: Sequence[tuple[int, ...]]
    target: float | None = None
    # For --short: far enough above the target for a busy machine, and below the cost of one commit after another.
    short_limit: float | None = None
    summarize: Callable[[list[float]], float] = statistics.mean
    # For single reads, whose cost would otherwise depend on the leases that earlier rows have left.
    without_leases: bool = False


COMMANDS = [
    Row("GET, without read leases", Probe.get, ONE_KEY, without_leases=True),
    Row("SET", Probe.set, ONE_KEY),
    Row("MGET of ten keys, without read leases", Probe.mget, ONE_KEY, without_leases=True),
    Row("MSET of ten keys", Probe.mset, ONE_KEY, 2.5),
    Row("MULTI, one key", Probe.transaction, ONE_KEY),
    Row("MULTI, two keys", Probe.transaction, TWO_KEYS, 2.5, 4),
    Row("EVAL, one key", Probe.script, ONE_KEY),
    Row("EVAL, two keys", Probe.script, TWO_KEYS, 2.5, 4),
    Row("EVAL, one declared and one undeclared key", Probe.undeclared, TWO_KEYS),
    Row("WATCH, GET, then MULTI, without read leases", Probe.watch, ONE_KEY, without_leases=True),
    Row("RENAME", Probe.rename, TWO_KEYS),
    Row("LPUSH, until BRPOP returns on another node", Probe.wake, ONE_KEY),
]
PIPELINES = [
    Row(f"{PIPELINE_LENGTH} SETs", Probe.sets, [()], 5, 15),
    Row("SET and LPUSH", Probe.enqueue, TWO_KEYS, 5),
    Row(f"{PIPELINE_LENGTH} independent MULTIs of two keys", Probe.transactions, [()], 5, 15),
    Row(f"{PIPELINE_LENGTH} independent EVALs of two keys", Probe.scripts, [()], 5, 15),
    Row(f"{MIXED_LENGTH} random single-key commands, worst of 3 mixes", Probe.mixed, [(variant, False) for variant in range(3)], 5, 20, max),
    Row("the same with MGET, MSET, MULTI and EVAL among them", Probe.mixed, [(variant, True) for variant in range(3)], 5, 32, max),
    # Each PUBLISH divides the pipelines above, because later writes must wait for it.
    Row("the same with all calls of PUBLISH at the end", Probe.mixed, [(variant, True, True) for variant in range(3)], 5, 8, max),
]


def print_round_trips(probe: Probe, title: str, rows: list[Row], options: argparse.Namespace) -> int:
    """Returns the number of rows above their limit."""
    print_head(title, f"round trips of {probe.rtt_seconds * 1000:.1f} ms", "limit", "")
    missed = 0
    for row in rows:
        if row.without_leases:
            probe.set_read_leases(False)
        figure = probe.round_trips(row, options.samples)
        if row.without_leases:
            probe.set_read_leases(True)
        limit = row.short_limit if options.short else row.target
        missed += limit is not None and figure > limit
        print_row(row.title, f"{figure:.2f}", *(("", "") if limit is None else (f"{limit:g}", verdict(figure <= limit))))
    return missed


def check_replies(probe: Probe) -> None:
    """Runs every row once, for its replies alone."""
    probe.set_rtt(HOT_KEY_RTT_SECONDS)
    for row in COMMANDS + PIPELINES:
        probe.round_trips(row, 1)


def print_reads(probe: Probe, options: argparse.Namespace) -> int:
    """Returns the number of missed targets. The mean depends on the machine's load, so --short checks only the replies."""
    print_head(f"reads under {read_mix.WRITE_SHARE * 100:g} % writes, clients at every node", f"round trips of {probe.rtt_seconds * 1000:.1f} ms",
               "reads", "below", "")
    missed = 0
    for title, keys in (("GET", 1), ("MGET of ten keys", 10)):
        seconds = read_mix.measure(probe.group, keys, options.seconds, options.seed)
        figure = statistics.fmean(seconds) / probe.rtt_seconds
        holds = figure < READ_ROUND_TRIPS_MAX
        missed += not options.short and not holds
        print_row(title, f"{figure:.3f}", f"{len(seconds):,}", *(("", "") if options.short else (f"{READ_ROUND_TRIPS_MAX:g}", verdict(holds))))
    return missed


def print_hot_key(probe: Probe, options: argparse.Namespace) -> int:
    """Returns the number of missed targets. Throughput depends on the machine's load, so --short does not check it."""
    probe.set_rtt(HOT_KEY_RTT_SECONDS)
    print_head(f"{hot_key.CLIENTS} clients, `SET own; INCR hot`, {HOT_KEY_RTT_SECONDS * 1000:g} ms between nodes", "per second", "with one hash tag", "ratio",
               "GET of the hot key, median and longest ms", "with one hash tag", "at least", "")
    missed = 0
    for form in hot_key.FORMS:
        results = [hot_key.measure(probe.group, form, probe.keys.led_by(1), tagged, options.seconds) for tagged in (False, True)]
        share = results[0].per_second / results[1].per_second
        missed += not options.short and share < HOT_KEY_SHARE_MIN
        print_row(form.name, *(f"{it.per_second:,.0f}" for it in results), f"{share:.2f}",
                  *(f"{it.get_seconds_median * 1000:.1f}, {it.get_seconds_max * 1000:.1f}" for it in results),
                  *(("", "") if options.short else (f"{HOT_KEY_SHARE_MIN:.2f}", verdict(share >= HOT_KEY_SHARE_MIN))))
    return missed


def measure(directory: str, options: argparse.Namespace) -> int:
    relay = DelayRelay()
    group = Cluster.ringfort(directory, NODES, relay=relay.route)
    relayed_port = relay.route(group.port)
    print(f"round_trips: seed {options.seed}")
    with relay, running(group):
        # The rows cover every placement of their keys' leaders, and most send all writes to one node.
        groups.configure(group, "leaders-follow-writes", "no")
        probe = Probe(group, relay, relayed_port, options.seed)
        missed = 0
        if options.short:
            check_replies(probe)
        probe.set_rtt(options.rtt_ms / 1000)
        for part, title, rows in (("commands", "command", COMMANDS), ("pipelines", "pipeline", PIPELINES)):
            if part in options.parts:
                timed = [row for row in rows if row.short_limit or not options.short]
                missed += print_round_trips(probe, title, timed, options)
        if "reads" in options.parts:
            missed += print_reads(probe, options)
        if "hot" in options.parts:
            missed += print_hot_key(probe, options)
        return missed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parts = ["commands", "pipelines", "reads", "hot"]
    parser.add_argument("--parts", nargs="+", choices=parts, default=parts, help="the tables to print (default all)")
    parser.add_argument("--rtt-ms", type=positive(float), help="round trip between nodes, except for the hot key (default 20, 50 with --short)")
    parser.add_argument("--samples", type=positive(int), help="per placement of the keys; the median counts (default 3, 1 with --short)")
    parser.add_argument("--seconds", type=positive(float), help="of each run of reads or on the hot key (default 4, 0.5 with --short)")


def run(options: argparse.Namespace, directory: str) -> int:
    options.rtt_ms = options.rtt_ms or (50 if options.short else 20)
    options.samples = options.samples or (1 if options.short else 3)
    options.seconds = options.seconds or (0.5 if options.short else 4)
    return measure(directory, options)
