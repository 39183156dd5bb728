"""Jobs per second of Sidekiq, RQ and BullMQ on three nodes and on one Redis, with and without a backlog.

The targets with a backlog are 0.5 of Redis, and 0.8 of ringfort with an empty queue.

Each library has a program in scripts/programs that reads PORT, BACKLOG and RUN_SECONDS from its environment. It fills the queue in bulk, up to
BACKLOG jobs plus one for each job that its workers run at a time. A job does nothing but enqueue its successor, so the queue keeps its length
and the rate includes one enqueue per job. The program prints the jobs per second and the jobs still waiting. With RUN_SECONDS=0 it only fills.
The workers are 10 Sidekiq threads, 4 RQ processes that do not fork per job, and one BullMQ worker with a concurrency of 50.

Needs Python's venv, Sidekiq (Debian: ruby-sidekiq), Node.js 20 with npm, and the package registries. Redis 8.8 comes from conda-forge through
micromamba, unless REDIS8_SERVER names it.
"""

import argparse
import contextlib
import functools
import os
import shlex
import signal
import statistics
import subprocess
from dataclasses import dataclass, field


import server as servers
from harness import tools
from harness.cluster import Cluster, running, wait_until_idle
from harness.errors import Failed, UsageError
from harness.flags import positive
from harness.report import print_head, print_row, verdict

SHORT_DEFAULTS = {"backlog": 1000, "rounds": 1}
PROGRAMS = tools.SCRIPTS / "programs"
LIBRARIES = {"sidekiq": "Sidekiq", "rq": "RQ", "bullmq": "BullMQ"}
SHARE_OF_REDIS_MIN = 0.5
SHARE_OF_EMPTY_MIN = 0.8
FILL_SECONDS_MAX = 90.0
# For a program's start, warm-up and exit.
OVERHEAD_SECONDS_MAX = 20.0
# Jobs that are running when a program counts the queue are not waiting.
RUNNING_JOBS_MAX = 100


@dataclass
class Queue:
    """A deployment of its own with one queue."""

    group: Cluster
    backlog: int
    rates: list[float] = field(default_factory=list)


@functools.cache
def command(library: str) -> list[str]:
    """Installs the library on the first call."""
    if library == "rq":
        (python,) = tools.from_shell("programs.sh", "install_python_programs", "PYTHON_OF_PROGRAMS")
        return [python, os.path.join(PROGRAMS, "rq_backlog.py")]
    if library == "bullmq":
        (project,) = tools.from_shell("programs.sh", "install_programs", "NODE_PROGRAMS")
        if not project:
            raise Failed("BullMQ needs Node.js and npm")
        return ["node", os.path.join(project, "bullmq_backlog.mjs")]
    return [tools.need("sidekiq", "ruby-sidekiq"), "--require", os.path.join(PROGRAMS, "sidekiq_backlog.rb"), "--concurrency", "10"]


def run_program(library: str, queue: Queue, seconds: float) -> float:
    """Returns the jobs per second."""
    environment = servers.clean_environment(PORT=str(queue.group.port), KILLS="0", BACKLOG=str(queue.backlog), RUN_SECONDS=str(seconds))
    # The scripts' modules must not hide those of the libraries.
    environment.pop("PYTHONPATH", None)
    what = f"{LIBRARIES[library]} on {queue.group.name} with {queue.backlog:,} jobs waiting"
    limit = seconds + OVERHEAD_SECONDS_MAX if seconds else FILL_SECONDS_MAX
    with subprocess.Popen(command(library), env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True,
                          start_new_session=True) as process:
        try:
            output, errors = process.communicate(timeout=limit)
        except subprocess.TimeoutExpired:
            raise Failed(f"{what}: {'the run' if seconds else 'filling the queue'} takes more than {limit:.0f} s") from None
        finally:
            if process.returncode is None:
                os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        raise Failed(f"{what}: exit code {process.returncode}\n{(output + errors)[-3000:]}")
    rate, waiting = map(float, output.splitlines()[-1].split())
    if abs(waiting - queue.backlog) > RUNNING_JOBS_MAX:
        raise Failed(f"{what}: {waiting:,.0f} jobs are waiting at the end")
    return rate


def measure_library(directory: str, library: str, options: argparse.Namespace) -> int:
    """Prints one row, and returns the number of missed targets."""
    with contextlib.ExitStack() as stack:
        queues = [Queue(stack.enter_context(running(group)), backlog)
                  for backlog in (0, options.backlog) for group in (Cluster.redis_8(directory), Cluster.ringfort(directory, 3, shlex.split(options.flags)))]
        for queue in queues:
            if queue.backlog:
                run_program(library, queue, 0)
                wait_until_idle(queue.group)
        # In turns, so that a change in the machine's speed affects all four.
        for number in range(options.rounds):
            for queue in queues[:: -1 if number % 2 else 1]:
                queue.rates.append(run_program(library, queue, options.seconds))
    redis_empty, empty, redis_full, full = (statistics.median(queue.rates) for queue in queues)
    if not (redis_empty and empty and redis_full):
        raise Failed(f"{LIBRARIES[library]} finished no job; raise --seconds")
    shares = [(full / redis_full, SHARE_OF_REDIS_MIN), (full / empty, SHARE_OF_EMPTY_MIN)]
    print_row(LIBRARIES[library], *(f"{rate:,.0f}" for rate in (redis_empty, empty, redis_full, full)),
              *(f"{share:.2f} {verdict(share >= least)}" for share, least in shares))
    return sum(share < least for share, least in shares)


def measure(directory: str, options: argparse.Namespace) -> int:
    # A missing library is reported before the others have taken minutes.
    for library in options.libraries:
        command(library)
    print_head("jobs per second", "Redis, empty", "three nodes, empty", f"Redis, {options.backlog:,} waiting", f"three nodes, {options.backlog:,} waiting",
               f"against Redis (at least {SHARE_OF_REDIS_MIN})", f"against empty (at least {SHARE_OF_EMPTY_MIN})")
    return sum(measure_library(directory, library, options) for library in options.libraries)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("libraries", nargs="*", metavar="LIBRARY", help=f"any of {', '.join(LIBRARIES)} (default all)")
    parser.add_argument("--backlog", type=positive(int), default=100_000, help="jobs waiting (default 100000)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="runs per figure; the median counts (default 3)")
    parser.add_argument("--seconds", type=positive(float), default=1.5, help="of one run, after its warm-up (default 1.5)")
    parser.add_argument("--flags", default="", help="for the nodes, such as --flags='--share-groups no'")


def run(options: argparse.Namespace, directory: str) -> int:
    if unknown := set(options.libraries) - set(LIBRARIES):
        raise UsageError(f"no such library: {', '.join(sorted(unknown))}")
    options.libraries = options.libraries or list(LIBRARIES)
    return measure(directory, options)
