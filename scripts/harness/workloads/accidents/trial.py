"""Applies one accident to a new cluster, and measures it against the targets.

A program of its own, which runs inside `namespaces.ENTER`. It reads a `Plan` from the directory in its argument, and writes an `Outcome` there.
"""

import collections
import contextlib
import dataclasses
import itertools
import json
import re
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from harness.errors import Failed
from harness.load import Load
from harness.waiting import wait_until
from harness.workloads.accidents.catalog import ACCIDENTS, Hit, Kind, Named
from harness.workloads.accidents.clients import Clients
from harness.workloads.accidents.deployment import HEALTHY_SECONDS_MAX, Deployment, Host
from server import StartError

PLAN_FILE, OUTCOME_FILE, EVENTS_FILE = "plan.json", "outcome.json", "events.log"
NAMED_SECONDS_MAX = 10.0
# For the nodes to open their standing connections, and for late errors to show.
SETTLE_SECONDS = 3.0
# A warning, an error, or the message with which a node exits.
WARNING_LINE = re.compile(r"\S+ +(WARN|ERROR) |ringfort: ")


@dataclass(frozen=True)
class Plan:
    accident: str
    scope: str
    profile: str
    replicas: int
    # Whether the scope "one" hits the leader of the shards, or a follower.
    hits_leader: bool
    seconds: float
    seed: int

    @property
    def is_in_turn(self) -> bool:
        return self.scope == "all" and self.profile == "cache" and ACCIDENTS[self.accident].kind is Kind.RESTART

    @property
    def name(self) -> str:
        return f"{self.accident}-{self.scope}-{self.profile}-{self.replicas}"


@dataclass
class Outcome:
    """A time is in seconds, and the longest if the accident was applied in turn."""

    bad_keys: int = 0
    errors: int = 0
    # By "log" and "status", where the cause had to be named. Infinite if it never was.
    named_after: dict[str, float] = field(default_factory=dict)
    healthy_after: float | None = None
    # Each missed target, with its evidence.
    misses: list[str] = field(default_factory=list)


class Trial:
    def __init__(self, plan: Plan, directory: Path) -> None:
        self.plan, self.accident, self.directory = plan, ACCIDENTS[plan.accident], directory
        self.deployment = Deployment(directory, plan.profile, plan.replicas)
        self.clients = Clients(self.deployment.hosts)
        self.outcome = Outcome()
        self.applied = time.monotonic()

    def run(self) -> Outcome:
        members = self.deployment.members
        self.deployment.start()
        self.clients.store_all(members[0])
        with Load(self.clients.client, len(self.deployment.hosts), self.plan.seed):
            time.sleep(SETTLE_SECONDS)
            try:
                for hit in self.rounds():
                    self.apply_and_undo(hit)
            except (Failed, StartError) as error:
                self.outcome.misses.append(str(error))
        for host in members:
            self.clients.read_all(host)
        self.judge_clients()
        return self.outcome

    def rounds(self) -> list[Hit]:
        if self.plan.scope == "one":
            return [[self.deployment.leader_or_follower(self.plan.hits_leader)]]
        return [[host] for host in self.deployment.members] if self.plan.is_in_turn else [self.deployment.members]

    def apply_and_undo(self, hit: Hit) -> None:
        if self.accident.may_fail_clients:
            for host in hit:
                host.begin_outage()
        if line := self.cause_in_status(self.status(hit[0])[1]):
            raise Failed(f"status matches the cause before the accident: {line}")
        log_sizes = {host: host.server.log_size() for host in self.deployment.hosts}
        self.note(f"applying {self.plan.accident} to {', '.join(host.server.name for host in hit)}")
        with contextlib.contextmanager(self.accident.script)(self.deployment, hit):
            self.applied = time.monotonic()
            if self.accident.kind is not Kind.PROCEDURE:
                self.observe(hit, log_sizes)
            self.note("undoing")
        self.await_recovery()
        self.note("healthy")
        time.sleep(SETTLE_SECONDS)

    def observe(self, hit: Hit, log_sizes: dict[Host, int]) -> None:
        """Lets the accident last, and checks that its cause is named in time."""
        members = self.deployment.members
        # The nodes that were not hit must know the cause too. The others are asked only later, because they may not answer.
        witnesses, everyone = itertools.cycle([host for host in members if host not in hit] or members), itertools.cycle(members)
        # A restart makes errors and fails `status --check` for a moment, without any accident.
        counts_from = self.applied + (NAMED_SECONDS_MAX if self.accident.kind is Kind.RESTART else 0)
        named_after: dict[Named, float] = {}
        is_unhealthy, due_status = False, ""
        while (elapsed := time.monotonic() - self.applied) < self.plan.seconds:
            if any(self.cause_in_log(host.server.log_since(size)) for host, size in log_sizes.items()):
                named_after.setdefault(Named.LOG, elapsed)
            is_due = elapsed < NAMED_SECONDS_MAX
            passes, text = self.status(next(witnesses if is_due else everyone))
            if self.cause_in_status(text):
                named_after.setdefault(Named.STATUS, time.monotonic() - self.applied)
            is_unhealthy |= not passes and self.applied + elapsed >= counts_from
            due_status = text if is_due else due_status
            time.sleep(0.5 if is_due else 1.0)
        has_failed_clients = any(error.host in members and error.ended > counts_from for error in self.clients.errors)
        has_logged_error = any(" ERROR " in host.server.log_since(log_sizes[host]) for host in members)
        if self.accident.cause:
            for place in Named.BOTH if is_unhealthy or has_failed_clients or has_logged_error else self.accident.named:
                evidence = due_status if place is Named.STATUS else self.warnings(log_sizes)
                self.judge_naming(str(place.name).lower(), named_after.get(place, float("inf")), evidence)

    def await_recovery(self) -> None:
        def is_forgotten() -> bool:
            for host in self.deployment.members:
                if line := self.cause_in_status(self.status(host)[1]):
                    raise Failed(line)
            return True

        undone = time.monotonic()
        self.deployment.wait_until_healthy()
        wait_until("status no longer names the cause", is_forgotten, undone + HEALTHY_SECONDS_MAX - time.monotonic(), pause_seconds=0.5, retry_on=(Failed,))
        self.outcome.healthy_after = max(self.outcome.healthy_after or 0, time.monotonic() - undone)
        if self.outcome.healthy_after > HEALTHY_SECONDS_MAX:
            raise Failed(f"healthy only after {self.outcome.healthy_after:.0f} s")

    def judge_naming(self, place: str, seconds: float, evidence: str) -> None:
        self.outcome.named_after[place] = max(self.outcome.named_after.get(place, 0), seconds)
        if seconds > NAMED_SECONDS_MAX:
            self.outcome.misses.append(f"{place} did not name the cause within {NAMED_SECONDS_MAX:.0f} s:\n{evidence}")

    def judge_clients(self) -> None:
        faults = self.clients.faults
        self.outcome.bad_keys = len({key for _, key in faults})
        for fault, count in collections.Counter(fault for fault, _ in faults).items():
            self.outcome.misses.append(f"{fault}: {count} of the keys. {next(example for (kind, _), example in faults.items() if kind == fault)}")
        errors = [error for error in self.clients.errors if not error.is_in_outage()]
        self.outcome.errors = len(errors)
        for (name, text), count in collections.Counter((error.host.server.name, error.text) for error in errors).items():
            first = next(error.ended for error in errors if (error.host.server.name, error.text) == (name, text))
            self.outcome.misses.append(f"{count} errors at {name}, the first at {clock(first)}: {text}")

    def status(self, host: Host) -> tuple[bool, str]:
        passes, text = self.deployment.command(host, "status", "--check")
        self.note(f"status at {host.server.name}:\n{text}")
        return passes, text

    def cause_in_status(self, text: str) -> str | None:
        return matching_line(self.accident.cause_in_status or self.accident.cause, text.splitlines())

    def cause_in_log(self, text: str) -> str | None:
        return matching_line(self.accident.cause, warning_lines(text))

    def warnings(self, log_sizes: dict[Host, int]) -> str:
        """The first few of each node."""
        lines = [f"{host.server.name}: {line}" for host, size in log_sizes.items() for line in warning_lines(host.server.log_since(size))[:3]]
        return "\n".join(lines) or "no warning was logged"

    def note(self, event: str) -> None:
        with (self.directory / EVENTS_FILE).open("a") as events:
            print(clock(time.monotonic()), event, file=events)


def warning_lines(log: str) -> list[str]:
    return [line for line in log.splitlines() if WARNING_LINE.match(line)]


def matching_line(words: str | None, lines: list[str]) -> str | None:
    return next((line for line in lines if words and re.search(words, line, re.IGNORECASE)), None)


def clock(moment: float) -> str:
    """A monotonic time as the nodes' logs show it."""
    unix_seconds = time.time() - time.monotonic() + moment
    return f"{time.strftime('%H:%M:%S', time.gmtime(unix_seconds))}.{int(unix_seconds % 1 * 10)}"


def main(directory: Path) -> None:
    outcome = Trial(Plan(**json.loads((directory / PLAN_FILE).read_text())), directory).run()
    (directory / OUTCOME_FILE).write_text(json.dumps(dataclasses.asdict(outcome)))


if __name__ == "__main__":
    main(Path(sys.argv[1]))
