"""redis-py, ioredis, redis-rb and Celery follow the Sentinel master while it is stopped, killed and paused.

Prints each client's longest gap and its failed commands for every event. No command with one retry may fail at an orderly stop. The target is
that no writer waits more than 2 s. --short runs one stop and one kill with generous timeouts, and has no target.

Needs Python's venv, Node.js with npm, Ruby with redis-rb, and the package registries.
"""

import argparse
import shutil
import signal
import subprocess
import time
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import groups

import server as servers
from harness import tools
from harness.cluster import Cluster
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head
from harness.waiting import UNAVAILABLE, wait_until

# Each reads SENTINELS, PASSWORD, TIMEOUT_SECONDS and DEFAULT_OPTIONS, and prints a line per command: the time, then `ok` or the error.
PROGRAMS = tools.SCRIPTS / "clients/sentinel"
PASSWORD = "secret"
SHARDS = 12
GAP_SECONDS_MAX = 2.0
WAIT_SECONDS_MAX = 90.0
WRITERS = ("redis-py", "ioredis", "redis-rb")
# Clients are observed for at least this long after an event.
OBSERVE_SECONDS = 2.0

# Each node's Sentinel port.
Sentinels = dict[servers.Server, int]


class Client:
    """A client process and its results."""

    def __init__(self, name: str, command: list[str], environment: dict[str, str], directory: Path) -> None:
        self.name = name
        self.results_path = directory / f"{name}.out"
        with self.results_path.open("w") as out, (directory / f"{name}.log").open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=log, env=environment, cwd=PROGRAMS)

    def results(self) -> list[tuple[float, str]]:
        lines = self.results_path.read_text().split("\n")[:-1]
        return [(float(at), outcome) for at, _, outcome in (line.partition(" ") for line in lines if line[:1].isdigit())]

    def works_after(self, moment: float) -> bool:
        if self.process.poll() is not None:
            raise Failed(f"{self.name} exited with {self.process.returncode}")
        return any(at > moment and outcome == "ok" for at, outcome in self.results())

    def since(self, moment: float) -> tuple[float, list[str]]:
        """The longest time between two successes, and the errors."""
        results = self.results()
        successes = [at for at, outcome in results if outcome == "ok"]
        gap = max(later - earlier for earlier, later in pairwise(successes) if later > moment)
        return gap, [outcome for at, outcome in results if at > moment and outcome != "ok"]


def ask(cluster: Cluster, sentinels: Sentinels, question: str) -> list[Any]:
    """Each node's answer about the master."""
    return [cluster.call(node, "SENTINEL", question, "mymaster", port=port) for node, port in sentinels.items()]


def is_whole(cluster: Cluster) -> bool:
    return all(groups.total(groups.metrics(node), "ringfort_worker_shards_voting") == SHARDS for node in cluster.members)


def find_master(cluster: Cluster, sentinels: Sentinels) -> Any:
    """The master, once all nodes name it and list two healthy replicas."""
    named: set[int] = set()

    def agree() -> bool:
        named.clear()
        named.update(int((address or [0, 0])[1]) for address in ask(cluster, sentinels, "get-master-addr-by-name"))
        flags = [replica[replica.index(b"flags") + 1] for replicas in ask(cluster, sentinels, "replicas") for replica in replicas or []]
        return len(named) == 1 and 0 not in named and flags == [b"slave"] * 6

    wait_until("the nodes agree on a master", agree, WAIT_SECONDS_MAX, retry_on=UNAVAILABLE)
    return next(node for node in cluster.members if node.port in named)


def install_clients() -> dict[str, list[str]]:
    """Returns the command of each client."""
    tools.execute([tools.need("ruby", "ruby-redis"), "-e", 'require "redis"'], "redis-rb is not installed. On Debian: apt-get install ruby-redis")
    (python,) = tools.from_shell("programs.sh", "install_python_programs", "PYTHON_OF_PROGRAMS")
    # Not the copy of `scripts/run clients`, which reinstalls it on every run.
    project = tools.npm_install(tools.SCRIPTS / "clients/ioredis", "sentinel")
    shutil.copy(PROGRAMS / "ioredis.mjs", project)
    libraries = {"redis-py": [python, "redis_py.py"], "ioredis": ["node", str(project / "ioredis.mjs")], "redis-rb": ["ruby", "redis_rb.rb"]}
    roles = {"": "master", " replica": "slave"}
    commands = {name + suffix: [*command, role] for name, command in libraries.items() for suffix, role in roles.items()}
    return {**commands, "Celery": [python, "celery_app.py"]}


def await_clients(clients: list[Client], moment: float) -> None:
    for client in clients:
        wait_until(f"{client.name} works", partial(client.works_after, moment), WAIT_SECONDS_MAX)


def run_event(event: str, cluster: Cluster, sentinels: Sentinels, clients: list[Client], is_short: bool) -> tuple[list[str], int]:
    """Takes the master away, prints a row, and brings the node back. Returns what was wrong, and the number of missed targets."""
    master = find_master(cluster, sentinels)
    await_clients(clients, time.time())
    began = time.time()
    if event == "stop":
        master.stop()
    elif event == "kill":
        master.kill()
    else:
        master.process.send_signal(signal.SIGSTOP)
    observed = time.time() + OBSERVE_SECONDS
    if event == "pause":
        # A Celery worker waits for its BRPOP without a timeout, so it continues only when its node does.
        await_clients([client for client in clients if client.name != "Celery"], observed)
        master.process.send_signal(signal.SIGCONT)
    await_clients(clients, observed)
    cells, complaints, missed = [], [], 0
    for client in clients:
        gap, errors = client.since(began)
        cells.append(f"{gap:.2f} s, {len(errors)}")
        # Celery has its own reconnection delays, and a replica's client moves only when its node is listed as down.
        if not is_short and client.name in WRITERS and gap > GAP_SECONDS_MAX:
            cells[-1] += " FAIL"
            missed += 1
        if event == "stop" and errors and (not is_short or client.name in WRITERS):
            complaints.append(f"{client.name} failed at a stop: {errors[0]}")
    print(f"| {event} | {' | '.join(cells)} |", flush=True)
    if event != "pause":
        master.start()
    wait_until("every node votes in every shard", partial(is_whole, cluster), WAIT_SECONDS_MAX)
    if not is_short and find_master(cluster, sentinels) is master:
        complaints.append(f"the master moved back after a {event}")
    return complaints, missed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive(int), default=2, help="of a stop, a kill and a pause (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int | None:
    commands = install_clients()
    cluster = Cluster.ringfort(directory, flags=["--shards", str(SHARDS)], password=PASSWORD)
    sentinels = dict(zip(cluster.members, cluster.add_port("--sentinel-port"), strict=True))
    timeout_seconds = 20.0 if options.short else 0.5
    addresses = ",".join(f"{node.host}:{port}" for node, port in sentinels.items())
    environment = servers.clean_environment(SENTINELS=addresses, PASSWORD=PASSWORD, TIMEOUT_SECONDS=str(timeout_seconds))
    environment.pop("PYTHONPATH", None)
    clients: list[Client] = []
    try:
        cluster.start()
        find_master(cluster, sentinels)
        for name, command in commands.items():
            clients.append(Client(name, command, environment, Path(directory)))
        print("The longest gap, and the commands that failed in spite of one retry:")
        print_head("event", *commands)
        events = ["stop", "kill"] if options.short else ["stop", "kill", "pause"] * options.rounds
        outcomes = [run_event(event, cluster, sentinels, clients, options.short) for event in events]
    finally:
        for client in clients:
            client.process.kill()
            client.process.wait()
        cluster.kill()
    if complaints := [complaint for complaints, _ in outcomes for complaint in complaints]:
        raise Failed("; ".join(complaints))
    print("sentinel: all clients followed the master")
    return None if options.short else sum(missed for _, missed in outcomes)
