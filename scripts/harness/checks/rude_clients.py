"""Clients that reset, half-close, stall or vanish at any byte must not harm a node or its other clients.

Rude clients use every port and protocol in every state, on one node and on three, with one thread and several, with default settings and as a
full cache. Meanwhile a node stops and starts, and CLIENT KILL, CLIENT PAUSE and `timeout` are used. Well-behaved clients check every reply.
Afterwards the nodes must serve, and hold no connection, lock, waiter, subscription, cursor, file descriptor or memory for the clients that left.

The command fails if a protocol, state or way of leaving was never reached. The seed fixes each client's choices, but not the timing.
The targets are a million connections in 30 minutes, and no CLUSTERDOWN or similar error for the well-behaved clients of a running node.
--short takes one minute.
"""

import argparse
import collections
import concurrent.futures
import contextlib
import random
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from harness import flags, report, secured
from harness.cluster import Cluster
from harness.errors import Failed
from harness.load import Load, Steps
from harness.waiting import UNAVAILABLE, wait_until
from harness.workloads.rude import crowd, data, leaks, witnesses
from harness.workloads.rude.crowd import Crowd, Tally
from harness.workloads.rude.dialogues import CASES, Case
from harness.workloads.rude.nodes import CACHE_BYTES, DEFAULT_THREADS, HANG_SECONDS, ONE_THREAD, SEVERAL_THREADS, Connected, Node, Phase, Shape, started
from harness.workloads.rude.operator import Ejection, Operator

LONG_SECONDS = 1800
LONG_CONNECTIONS = 1_000_000
SHORT_DEFAULTS = {"seconds": 60}
MIXED_THREADS = (ONE_THREAD, SEVERAL_THREADS, DEFAULT_THREADS)
SHAPES = {
    "single": Shape("one node, one thread", [ONE_THREAD]),
    "threads": Shape("one node, several threads, full cache", [SEVERAL_THREADS], is_cache=True),
    "cluster": Shape("three nodes", MIXED_THREADS),
    "cache": Shape("three nodes, full cache", MIXED_THREADS, is_cache=True),
    "groups": Shape("three nodes, a group per shard", MIXED_THREADS, flags=("--share-groups", "no", "--shards", "12")),
}
# The shares of a shape's time.
RESTARTS_SHARE, TIMEOUT_SHARE, STEADY_SHARE = 0.2, 0.2, 0.6
RESTART_INTERVAL_SECONDS = 10.0
# How much longer a shape may run to reach what chance or a busy machine has left out.
OVERTIME_SECONDS = 180.0
# Idle nodes give buffers back after a while. Before that, a leak could hide behind them.
BUFFERS_SECONDS = 30.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=flags.positive(float), default=LONG_SECONDS, help="how long rude clients come, in all (default %(default)s)")
    parser.add_argument("--shape", choices=SHAPES, action="append", help="run only these shapes of deployment")


def run(options: argparse.Namespace, directory: str) -> int:
    certs, draw = secured.make_certificates(directory), random.Random(options.seed)
    shapes = [SHAPES[name] for name in options.shape or SHAPES]
    tally, trials = Tally(), list[Trial]()
    connections_min = LONG_CONNECTIONS if options.seconds >= LONG_SECONDS else 0
    # Nodes keep the buffers of a departed replica for some time. The next shape runs during that wait.
    with concurrent.futures.ThreadPoolExecutor() as pool:
        endings: list[concurrent.futures.Future[None]] = []
        for done, shape in enumerate(shapes):
            goal = Goal(options.seconds / len(shapes), tally.missing_cases(), (connections_min - tally.connections) / (len(shapes) - done))
            with contextlib.ExitStack() as deployment:
                cluster, nodes = deployment.enter_context(started(shape, tempfile.mkdtemp(dir=directory), certs))
                trial = Trial(shape, cluster, nodes, random.Random(draw.getrandbits(64)), goal)
                trial.disturb()
                endings.append(pool.submit(trial.conclude, deployment.pop_all()))
            tally.add(trial.tally)
            trials.append(trial)
        for ending in endings:
            ending.result()
    disruptions = sum((trial.witnesses.disruptions for trial in trials), collections.Counter[str]())
    print_tally(tally)
    if missing := [event.value for event in crowd.EVENTS if not tally.events[event]]:
        raise Failed(f"never reached: {', '.join(missing)}")
    print(f"\nrude_clients: {tally.connections:,} connections; errors of well-behaved clients: {dict(disruptions) or 'none'}")
    return bool(disruptions) + (tally.connections < connections_min)


class Goal(NamedTuple):
    """A trial goes on until it has reached all of these, or its overtime is up."""

    seconds: float
    cases: Sequence[Case]
    connections: float


class Trial:
    """All that happens to one deployment."""

    def __init__(self, shape: Shape, cluster: Cluster, nodes: Sequence[Node], draw: random.Random, goal: Goal) -> None:
        self.shape, self.cluster, self.nodes, self.draw, self.goal = shape, cluster, nodes, draw, goal
        self.tally = Tally()
        self.witnesses = witnesses.Witnesses(nodes, shape.is_cache)
        self.failures: list[Exception] = []
        self.began = time.monotonic()
        self.before: list[leaks.Usage] = []

    def disturb(self) -> None:
        seconds = self.goal.seconds
        with self.explaining_aborts():
            fresh = [leaks.usage_of(node) for node in self.nodes]
            self.store()
            self.restart_nodes(seconds * RESTARTS_SHARE)
            # A restart or `timeout` would clear a leak away, so they come first.
            self.use_timeout(seconds * TIMEOUT_SHARE)
            used = self.settle(None, is_patient=False, pause_seconds=min(seconds / 10, BUFFERS_SECONDS))
            self.before = list(map(leaks.baseline, fresh, used))
            self.keep_steady(seconds * STEADY_SHARE)

    def conclude(self, deployment: contextlib.ExitStack) -> None:
        """Checks that the nodes serve and hold no more than before, and stops them."""
        with deployment:
            with self.explaining_aborts():
                after = self.settle(self.before, is_patient=self.goal.seconds > leaks.RESUME_SECONDS)
                self.check_service()
            for node in self.nodes:
                self.stop(node)
        held = max(usage.memory_bytes for usage in after)
        print(f"rude_clients: {self.shape.name}: {self.tally.connections:,} connections, {self.witnesses.exchanges:,} checked exchanges, "
              f"{held / 1e6:.1f} MB outside the data, in {time.monotonic() - self.began:.0f} s", flush=True)

    @contextlib.contextmanager
    def explaining_aborts(self) -> Iterator[None]:
        try:
            yield
        except Exception:
            # An abort is the cause of whatever the clients saw, and the process may take a moment to end.
            time.sleep(1)
            self.check_alive()
            raise

    def restart_nodes(self, seconds: float) -> None:
        end = time.monotonic() + seconds
        while time.monotonic() < end or not (self.tally.events[Phase.STOPPING] and self.tally.events[Phase.STARTING]):
            if time.monotonic() > end + OVERTIME_SECONDS:
                raise Failed("no client was able to connect while a node stopped, or while it started")
            node = self.witnesses.restarting = self.draw.choice(self.nodes)
            with self.clients(Crowd([*self.nodes, *[node] * 4], self.tally)):
                self.watch(min(seconds / 2, RESTART_INTERVAL_SECONDS))
                self.stop(node)
                node.phase = Phase.STARTING
                node.server.start()
                node.phase = Phase.SERVING
                self.watch(min(seconds / 2, RESTART_INTERVAL_SECONDS))
            self.cluster.settle()
            self.check_service()
            self.witnesses.restarting = None

    def use_timeout(self, seconds: float) -> None:
        self.witnesses.has_timeout = True
        with self.operator(has_timeout=True) as operator, self.clients(Crowd(self.nodes, self.tally, operator)):
            self.watch(seconds)
            self.watch(OVERTIME_SECONDS, until=lambda: operator.ejected[Ejection.TIMEOUT] > 0)
        for node in self.nodes:
            node.call("CONFIG", "SET", "timeout", 0)
        self.witnesses.has_timeout = False

    def keep_steady(self, seconds: float) -> None:
        with self.operator(has_timeout=False) as operator, self.clients(rude := Crowd(self.nodes, self.tally, operator)):
            end = time.monotonic() + seconds

            def is_over() -> bool:
                rude.wanted = self.tally.missing_cases()
                has_cases = not any(case in self.goal.cases for case in rude.wanted)
                return time.monotonic() > end and has_cases and self.tally.connections >= self.goal.connections

            self.watch(seconds / 2)
            self.watch(seconds / 2 + OVERTIME_SECONDS, until=is_over)
        if missing := [case for case in self.tally.missing_cases() if case in self.goal.cases]:
            raise Failed(f"never reached: {'; '.join(f'{case.protocol}: {case.state.name}' for case in missing)}")

    def settle(self, before: Sequence[leaks.Usage] | None, is_patient: bool, pause_seconds: float = 0) -> list[leaks.Usage]:
        # The connections come first, because ending the streams would also close a replica that was leaked.
        leaks.wait_until_released(self.nodes)
        leaks.wait_for_streams(self.nodes, is_patient)
        time.sleep(pause_seconds)
        return leaks.wait_until_released(self.nodes, before)

    def check_service(self) -> None:
        """Every node serves every protocol, no value is torn, and no key is locked or waited for."""
        self.with_client(lambda client: data.check_values(client, self.shape.is_cache))
        self.store()
        if not self.witnesses.restarting:
            self.with_client(leaks.check_no_waiter)
            for node in self.nodes:
                for name in witnesses.VISITS:
                    self.attend(name, node)

    def attend(self, name: str, node: Node) -> None:
        wait_until(f"{node.server.name} serves {name}", lambda: self.witnesses.attend(name, node, self.draw), HANG_SECONDS)

    def store(self) -> None:
        if self.shape.is_cache and not int(self.nodes[0].info()["evicted_keys"]):
            self.with_client(lambda client: witnesses.fill(client, self.draw, CACHE_BYTES * 5 // 4 // witnesses.FILLER_BYTES))
        self.with_client(data.store)

    def with_client(self, work: Callable[[Connected], None]) -> None:
        def is_done() -> bool:
            self.check_alive()
            with self.draw.choice(self.nodes).client() as client:
                work(client)
            return True

        wait_until("the nodes serve", is_done, HANG_SECONDS, retry_on=UNAVAILABLE)

    def stop(self, node: Node) -> None:
        node.phase = Phase.STOPPING
        if node.server.stop() != 0:
            raise node.ended()

    @contextlib.contextmanager
    def clients(self, rude: Crowd) -> Iterator[None]:
        with self.load(self.witnesses.client, witnesses.CLIENTS), self.load(rude.client, crowd.CLIENTS):
            yield
            rude.is_over.set()

    @contextlib.contextmanager
    def operator(self, has_timeout: bool) -> Iterator[Operator]:
        operator = Operator(self.nodes, has_timeout)
        with self.load(operator.work, 1):
            yield operator
        operator.finish()
        for ejection, count in operator.ejected.items():
            self.tally.events[ejection] += count

    @contextlib.contextmanager
    def load(self, client: Callable[[int, random.Random], Steps], clients: int) -> Iterator[None]:
        """Any exception in a client ends the run at the next `watch`, and not only when the load stops."""
        def guarded(number: int, draw: random.Random) -> Steps:
            try:
                yield from client(number, draw)
            except Exception as error:
                self.failures.append(error)

        with Load(guarded, clients, self.draw.getrandbits(32)):
            yield
        self.watch(0)

    def watch(self, seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        end = time.monotonic() + seconds
        while True:
            self.check_alive()
            if self.failures:
                raise self.failures[0]
            if until() or time.monotonic() >= end:
                return
            time.sleep(0.05)

    def check_alive(self) -> None:
        for node in self.nodes:
            node.check_alive()


def print_tally(tally: Tally) -> None:
    report.print_head("protocol", "connections that broke off in each state")
    for protocol in dict.fromkeys(case.protocol for case in CASES):
        states = (case.state.name for case in CASES if case.protocol == protocol)
        report.print_row(protocol, "; ".join(f"{state} {tally.cases[protocol, state]:,}" for state in states))
    report.print_head("how, where and when", "connections")
    for event in crowd.EVENTS:
        report.print_row(event.value, f"{tally.events[event]:,}")
