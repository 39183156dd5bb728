"""Everyday accidents, such as a DNS outage or a wrong certificate, must stay small.

Each trial starts three nodes with host names, a cluster secret and peer TLS, applies one accident under light load, and undoes it. Targets:
no key is lost, wrong or stale; no errors at nodes that the accident did not hit; a log and `ringfort status` name the cause within 10 s,
unless it had no effect; and the cluster is healthy within 30 s of the undo. A cache loses its keys by design if all nodes restart at once,
so there an accident that restarts "all" nodes hits one after the other.

--short runs the name outage and the firewall on a cache, counts a healthy cluster's connections, and draws three more trials from the seed.
A missed target fails the command. With --no-check, only lost keys and wrong or stale values do.
A run takes 10 to 20 minutes, or under one with --short.

Needs iproute2, nftables, openssl, and root or user namespaces. Where namespaces cannot be made, it says SKIPPED and exits with 0.
"""

import argparse
import concurrent.futures
import contextlib
import dataclasses
import itertools
import json
import math
import os
import random
import subprocess
import sys
import textwrap
import threading
import time
from collections.abc import Sequence
from pathlib import Path

import server as servers
from harness import flags, report
from harness.errors import Failed, UsageError
from harness.workloads.accidents import namespaces, trial
from harness.workloads.accidents.catalog import ACCIDENTS, Kind
from harness.workloads.accidents.deployment import MEMBERS, PROFILES
from harness.workloads.accidents.trial import NAMED_SECONDS_MAX, Outcome, Plan

SHORT_DEFAULTS = {"seconds": 16}
SCOPES, REPLICAS = ("one", "all"), (2, 3)
ALWAYS_IN_SHORT = ("names_vanish", "firewall_drops", "no_new_connections")
DRAWN_IN_SHORT = 3
# Besides the time for which accidents last. Every wait in a trial has a deadline, so this is only a backstop.
TRIAL_SECONDS_MAX = 600
# Starting a cluster takes more CPU time than the rest of its trial.
START_INTERVAL_SECONDS = 1.0


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("accidents", nargs="*", metavar="ACCIDENT", help=f"any of {', '.join(ACCIDENTS)} (default all)")
    parser.add_argument("--profile", choices=PROFILES, action="append", help="only this profile")
    parser.add_argument("--replicas", type=int, choices=REPLICAS, action="append", help="only this number of replicas")
    parser.add_argument("--scope", choices=SCOPES, action="append", help="hit only one node, or only all nodes")
    parser.add_argument("--seconds", type=flags.positive(float), default=20, help="how long an accident lasts (default %(default)s)")
    parser.add_argument("--jobs", type=flags.positive(int), default=12, help="how many clusters run side by side (default %(default)s)")
    parser.add_argument("--keep", action="store_true", help="if a trial fails, also keep the logs of those that pass")
    parser.set_defaults(check=True)


def run(options: argparse.Namespace, directory: str) -> int | None:
    plans = select(options)
    if reason := namespaces.why_impossible():
        print(f"accidents: SKIPPED: this machine does not allow the namespaces: {reason}")
        return None
    report.print_head("accident", "hits", "profile", "replicas", "bad keys", "errors", "named in log", "in status", "healthy after", "targets")
    outcomes: dict[Plan, Outcome] = {}
    runner = Runner(Path(directory), options.keep)
    with concurrent.futures.ThreadPoolExecutor(options.jobs) as pool:
        try:
            for plan, outcome in zip(plans, pool.map(runner.run, plans), strict=True):
                print_outcome(plan, outcome)
                outcomes[plan] = outcome
        finally:
            runner.cancelled.set()
    missed = {plan: outcome for plan, outcome in outcomes.items() if outcome.misses}
    for plan, outcome in missed.items():
        print(f"\n{plan.name}:", *[textwrap.indent(miss.strip(), "    ") for miss in outcome.misses], sep="\n", flush=True)
    if missed and (options.check or any(outcome.bad_keys for outcome in missed.values())):
        raise Failed(f"{len(missed)} of {len(plans)} trials missed a target")
    return len(missed)


def select(options: argparse.Namespace) -> list[Plan]:
    if unknown := set(options.accidents) - set(ACCIDENTS):
        raise UsageError(f"there is no accident {unknown.pop()}; there are {', '.join(ACCIDENTS)}")
    if options.seconds <= NAMED_SECONDS_MAX:
        raise UsageError(f"--seconds must exceed the {NAMED_SECONDS_MAX:.0f} s in which a cause has to be named")
    plans = []
    choices = itertools.product(options.accidents or ACCIDENTS, options.scope or SCOPES, options.profile or PROFILES, options.replicas or REPLICAS)
    for name, scope, profile, replicas in dict.fromkeys(choices):
        if scope in ACCIDENTS[name].scopes and profile in ACCIDENTS[name].profiles:
            # In each profile, the leader is hit with one number of replicas, and a follower with the other.
            hits_leader = replicas == random.Random(f"{options.seed} {name} {profile}").choice(REPLICAS)
            plans.append(Plan(name, scope, profile, replicas, hits_leader, options.seconds, options.seed))
    if options.short and not options.accidents:
        plans = shorten(plans, random.Random(options.seed))
    if not plans:
        raise UsageError("no trial matches these flags")
    return plans


def shorten(plans: Sequence[Plan], draw: random.Random) -> list[Plan]:
    fixed = [[plan for plan in plans if (plan.accident, plan.scope, plan.profile) == (name, "all", "cache")] for name in ALWAYS_IN_SHORT]
    # Rolling restarts take too long.
    others = [plan for plan in plans if plan.accident not in ALWAYS_IN_SHORT and not plan.is_in_turn and ACCIDENTS[plan.accident].kind is not Kind.PROCEDURE]
    return [draw.choice(variants) for variants in fixed if variants] + draw.sample(others, min(DRAWN_IN_SHORT, len(others)))


class Runner:
    """Runs each trial in a process and namespaces of its own."""

    def __init__(self, directory: Path, keeps_all: bool) -> None:
        self.directory, self.keeps_all = directory.absolute(), keeps_all
        self.cancelled = threading.Event()
        self._starting = threading.Lock()
        self._cores = threading.Semaphore(len(os.sched_getaffinity(0)))

    def run(self, plan: Plan) -> Outcome:
        # On a saturated machine, handshakes and elections time out without any accident.
        with self._cores if ACCIDENTS[plan.accident].is_heavy else contextlib.nullcontext():
            return self._run(plan)

    def _run(self, plan: Plan) -> Outcome:
        with self._starting:
            if self.cancelled.wait(START_INTERVAL_SECONDS):
                return Outcome(misses=["cancelled"])
        directory = self.directory / plan.name
        directory.mkdir()
        (directory / trial.PLAN_FILE).write_text(json.dumps(dataclasses.asdict(plan)))
        deadline = time.monotonic() + MEMBERS * plan.seconds + TRIAL_SECONDS_MAX
        with (directory / "trial.log").open("w") as log:
            process = subprocess.Popen([*namespaces.ENTER, sys.executable, "-m", trial.__name__, directory], stdin=subprocess.DEVNULL, stdout=log,
                                       stderr=log, env={**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)})
        while process.poll() is None and time.monotonic() < deadline and not self.cancelled.wait(0.2):
            pass
        process.kill()
        # Any output is a traceback, which may be that of a client's thread.
        code, output = process.wait(), (directory / "trial.log").read_text()
        if code or output:
            return Outcome(misses=[f"the trial ended with code {code}\n{output}"])
        outcome = Outcome(**json.loads((directory / trial.OUTCOME_FILE).read_text()))
        if not outcome.misses and not self.keeps_all:
            servers.remove(directory)
        return outcome


def print_outcome(plan: Plan, outcome: Outcome) -> None:
    def named(place: str) -> str:
        seconds = outcome.named_after.get(place)
        return "not needed" if seconds is None else "never" if math.isinf(seconds) else f"{seconds:.1f} s"

    one = "leader" if plan.hits_leader else "follower"
    hits = one if plan.scope == "one" else "all in turn" if plan.is_in_turn else "all"
    healthy = "" if outcome.healthy_after is None else f"{outcome.healthy_after:.1f} s"
    report.print_row(plan.accident, hits, plan.profile, str(plan.replicas), str(outcome.bad_keys), str(outcome.errors), named("log"), named("status"),
                     healthy, report.verdict(not outcome.misses))
