"""Three nodes, real programs at work through the first, and kills of the others; see `scripts/run programs --help`.

Each program works until its standard input ends, looks whether all is right, and says what it did: see scripts/programs/common.py.
"""

import argparse
import os
import signal
import statistics
import subprocess
import sys
import time

import groups
import server as servers
from harness.cluster import Cluster
from harness.errors import Failed

PROGRAMS = {
    "celery": ["celery_tasks.py"],
    "celery-bindings": ["celery_bindings.py"],
    "rq": ["rq_jobs.py"],
    "dramatiq": ["dramatiq_tasks.py"],
    "bull": ["bull.mjs"],
    "bullmq": ["bullmq.mjs"],
    "channels": ["channels_layer.py"],
    "flask-session": ["flask_sessions.py"],
    "django-redis": ["django_cache.py"],
    "redis-py-lock": ["locks.py", "redis-py"],
    "redlock-py": ["locks.py", "redlock"],
}
# The programs make a call again when its connection ends, as where a Redis dies; the error UNKNOWN would be the end of a task or a worker.
SETTINGS = ["--close-on-unknown", "yes"]
# Where lib/programs.sh has installed those for Node.js; nowhere without it.
NODE_PROGRAMS = os.environ.get("NODE_PROGRAMS")
HERE = os.path.dirname(os.path.abspath(__file__))
# With `--rate`.
RATE_ROUNDS = 11
# Until all have been imported and are at work, and between the faults.
BEGIN_SECONDS = 12.0
CALM_SECONDS = 5.0
# Longer than an election, and than what any of the programs waits for an answer.
AWAY_SECONDS = 5.0
# Behind the last fault: what is left of the work, and the look at it.
END_SECONDS_MAX = 75.0
# Of the whole run, whatever happens.
RUN_SECONDS_MAX = 280
WORDS_MAX = 3000


def command(name):
    script, *arguments = PROGRAMS[name]
    if script.endswith(".mjs"):
        return ["node", os.path.join(NODE_PROGRAMS, script)]
    return [os.environ["PYTHON_OF_PROGRAMS"], os.path.join(HERE, "programs", script), *arguments]


class Program:
    """One program's process, in a group of its own with the workers that it starts."""

    def __init__(self, name, port, kills, directory):
        self.name = name
        self.errors_path = os.path.join(directory, f"{name}.err")
        self.output_path = os.path.join(directory, f"{name}.out")
        # The scripts' own modules must not be in the way of the libraries'.
        environment = {key: value for key, value in servers.clean_environment(PORT=str(port), KILLS=str(kills)).items() if key != "PYTHONPATH"}
        with open(self.output_path, "wb") as output, open(self.errors_path, "wb") as errors:
            self.process = subprocess.Popen(command(name), env=environment, cwd=directory, stdin=subprocess.PIPE, stdout=output, stderr=errors,
                                            start_new_session=True)

    def failure(self, deadline):
        """Waits for the end; None when all was right."""
        try:
            code = self.process.wait(max(0.0, deadline - time.monotonic()))
        except subprocess.TimeoutExpired:
            return "did not end in time"
        return f"ended with {code}" if code else None

    def said(self, path):
        with open(path, errors="replace") as file:
            return file.read()[-WORDS_MAX:].strip()

    def end(self):
        """With its workers. One that has ended has ended them before; its group's number may be somebody else's by now."""
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()


def kill(group, members):
    for member in members:
        led = groups.total(groups.metrics(member), "ringfort_worker_shards_led")
        member.kill()
        time.sleep(AWAY_SECONDS)
        member.start()
        print(f"programs: {member.name} led {led:.0f} shards, was killed, and came back after {AWAY_SECONDS:.0f} s", flush=True)
        group.settle()
        time.sleep(CALM_SECONDS)


def work(group, programs, to_kill):
    """Whether all programs finished their work; says it of each."""
    time.sleep(BEGIN_SECONDS)
    kill(group, to_kill)
    for program in programs:
        program.process.stdin.close()
    deadline = time.monotonic() + END_SECONDS_MAX
    good = True
    for program in programs:
        why = program.failure(deadline)
        if why is None:
            print(f"ok {program.name}: {program.said(program.output_path)}", flush=True)
        else:
            good = False
            print(f"FAILED {program.name}: {why}\n{program.said(program.errors_path)}", flush=True)
    return good


def measure(directory):
    """How fast BullMQ is on one Redis, and through one node of the cluster: in turns, as the machine is now faster and now slower."""
    where = {"one Redis": servers.redis(directory), "three nodes": Cluster.ringfort(directory, flags=SETTINGS)}
    rates = {what: [] for what in where}
    environments = {what: servers.clean_environment(PORT=str(server.port), KILLS="0") for what, server in where.items()}
    try:
        for server in where.values():
            server.start()
        for _ in range(RATE_ROUNDS):
            for what, environment in environments.items():
                run = subprocess.run(["node", os.path.join(NODE_PROGRAMS, "bullmq_rate.mjs")], env=environment, capture_output=True, text=True, check=False)
                if run.returncode:
                    sys.exit(f"programs: BullMQ failed on {what}:\n{run.stderr[-WORDS_MAX:]}")
                rates[what].append(int(run.stdout))
    finally:
        for server in where.values():
            server.kill()
    for what, found in rates.items():
        print(f"BullMQ on {what}: {statistics.median(found):,.0f} jobs a second in the median, {min(found):,} to {max(found):,}")
    shares = [ours / theirs for theirs, ours in zip(*rates.values(), strict=True)]
    print(f"{statistics.median(shares):.2f} of the jobs in the median of {RATE_ROUNDS} rounds")


def parse():
    parser = argparse.ArgumentParser(prog="scripts/run programs", description=__doc__)
    parser.add_argument("programs", nargs="*", metavar="PROGRAM", help=f"one of {', '.join(PROGRAMS)}; all without")
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--no-kills", action="store_true", help="all nodes stay up")
    parser.add_argument("--rate", action="store_true", help="instead of all that: how many jobs a second BullMQ does, here and on one Redis")
    options = parser.parse_args()
    if options.rate and not NODE_PROGRAMS:
        parser.error("--rate needs Node.js and npm")
    unknown = set(options.programs) - set(PROGRAMS)
    if unknown:
        parser.error(f"no such program: {', '.join(sorted(unknown))}")
    options.programs = options.programs or list(PROGRAMS)
    if not NODE_PROGRAMS:
        without = [name for name in options.programs if PROGRAMS[name][0].endswith(".mjs")]
        options.programs = [name for name in options.programs if name not in without]
        if without:
            print(f"programs: left out, as Node.js or npm is not installed: {', '.join(without)}", flush=True)
    return options


def main():
    options = parse()
    # Whoever ends the run ends it through the clean-up below.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    signal.signal(signal.SIGALRM, lambda *_: sys.exit(f"programs: not through after {RUN_SECONDS_MAX} s"))
    signal.alarm(RUN_SECONDS_MAX)
    directory = servers.work_dir("programs")
    if options.rate:
        measure(directory)
        return
    good = False
    programs = []
    group = Cluster.ringfort(directory, options.nodes, SETTINGS if options.nodes > 1 else [])
    try:
        group.start()
        # Every node but the one that the programs know.
        to_kill = [] if options.no_kills else group.members[1:]
        programs += [Program(name, group.members[0].port, len(to_kill), directory) for name in options.programs]
        good = work(group, programs, to_kill)
    except (Failed, servers.StartError, OSError) as error:
        print(f"FAILED {type(error).__name__}: {error}", flush=True)
    finally:
        for program in programs:
            program.end()
        group.kill(keep_data=True)
        if good:
            servers.remove(directory)
        else:
            print(f"programs: data and logs are kept in {directory}", flush=True)
    sys.exit(0 if good else 1)


if __name__ == "__main__":
    main()
