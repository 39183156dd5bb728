"""Runs Sentinel clients against three nodes while their master fails. See scripts/sentinel.sh.

A client reads SENTINEL_PORTS, PASSWORD and TIMEOUT_SECONDS, and prints a line for each command: the time, then `ok` or the error.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from functools import partial
from importlib import import_module
from itertools import pairwise
from pathlib import Path
from typing import Any

# These have no types.
groups: Any = import_module("groups")
resp: Any = import_module("resp")
servers: Any = import_module("server")

HERE = Path(__file__).parent
PASSWORD = "secret"
SHARDS = 12
GAP_SECONDS_MAX = 2.0
WAIT_SECONDS_MAX = 90.0
WRITERS = ("redis-py", "ioredis", "redis-rb")
# Clients are observed for at least this long after an event.
OBSERVE_SECONDS = 2.0


class Failed(Exception):
    """A check did not hold."""


def wait_until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not holds():
        if time.monotonic() > deadline:
            raise Failed(f"timed out waiting until {what}")
        time.sleep(0.1)


class Client:
    """A client process and its results."""

    def __init__(self, name: str, command: list[str], environment: dict[str, str], directory: Path) -> None:
        self.name = name
        self.results_path = directory / f"{name}.out"
        with self.results_path.open("w") as out, (directory / f"{name}.log").open("w") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=log, env=environment, cwd=HERE)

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


class Cluster:
    """Three nodes with Sentinel ports."""

    def __init__(self, directory: Path) -> None:
        self.group = groups.ringfort_cluster(str(directory), extra=["--shards", str(SHARDS), "--requirepass", PASSWORD])
        self.ports: list[int] = [servers.free_port() for _ in self.group.members]
        for node, port in zip(self.group.members, self.ports, strict=True):
            node.arguments += ["--sentinel-port", str(port)]

    def ask(self, port: int, *words: str) -> Any:
        with contextlib.suppress(OSError, resp.ProtocolError, resp.ReplyError), resp.Client(port) as client:
            client.call("AUTH", PASSWORD)
            return client.call("SENTINEL", *words, "mymaster")
        return None

    def is_whole(self) -> bool:
        return all(groups.total(groups.metrics(node), "ringfort_worker_shards_voting") == SHARDS for node in self.group.members)

    def master(self) -> Any:
        """The master, once all nodes name it and list two healthy replicas."""
        named: set[int] = set()

        def agree() -> bool:
            named.clear()
            named.update(int((self.ask(port, "get-master-addr-by-name") or [0, 0])[1]) for port in self.ports)
            flags = [replica[replica.index(b"flags") + 1] for port in self.ports for replica in self.ask(port, "replicas") or []]
            return len(named) == 1 and 0 not in named and flags == [b"slave"] * 6

        wait_until("the nodes agree on a master", agree)
        return next(node for node in self.group.members if node.port in named)


def start_clients(clients: list[Client], cluster: Cluster, directory: Path, timeout_seconds: float) -> None:
    environment = servers.clean_environment(SENTINEL_PORTS=",".join(map(str, cluster.ports)), PASSWORD=PASSWORD, TIMEOUT_SECONDS=str(timeout_seconds))
    environment.pop("PYTHONPATH")
    python = os.environ["PYTHON_OF_PROGRAMS"]
    libraries = {
        "redis-py": [python, "redis_py.py"],
        "ioredis": ["node", os.path.join(os.environ["NODE_CLIENTS"], "ioredis.mjs")],
        "redis-rb": ["ruby", "redis_rb.rb"],
    }
    for name, command in libraries.items():
        clients.append(Client(name, [*command, "master"], environment, directory))
        clients.append(Client(f"{name} replica", [*command, "slave"], environment, directory))
    clients.append(Client("Celery", [python, "celery_app.py"], environment, directory))


def await_clients(clients: list[Client], moment: float) -> None:
    for client in clients:
        wait_until(f"{client.name} works", partial(client.works_after, moment))


def run_event(event: str, cluster: Cluster, clients: list[Client], checks_gaps: bool) -> list[str]:
    """Takes the master away, prints a row, and brings the node back. Returns the complaints."""
    master = cluster.master()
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
    cells, complaints = [], []
    for client in clients:
        gap, errors = client.since(began)
        cells.append(f"{gap:.2f} s, {len(errors)}")
        # Celery has its own reconnection delays, and a replica's client moves only when its node is listed as down.
        if checks_gaps and client.name in WRITERS and gap > GAP_SECONDS_MAX:
            complaints.append(f"{client.name} waited {gap:.2f} s at a {event}")
        if event == "stop" and errors and (checks_gaps or client.name in WRITERS):
            complaints.append(f"{client.name} failed at a stop: {errors[0]}")
    print(f"| {event} | {' | '.join(cells)} |", flush=True)
    if event != "pause":
        master.start()
    wait_until("every node votes in every shard", cluster.is_whole)
    if checks_gaps and cluster.master() is master:
        complaints.append(f"the master moved back after a {event}")
    return complaints


def main() -> int:
    parser = argparse.ArgumentParser()
    parser.add_argument("--short", action="store_true")
    parser.add_argument("rounds", type=int, nargs="?", default=2)
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    directory = Path(servers.work_dir("sentinel"))
    cluster = Cluster(directory)
    clients: list[Client] = []
    complaints: list[str] = []
    try:
        cluster.group.start()
        cluster.master()
        start_clients(clients, cluster, directory, 20.0 if options.short else 0.5)
        print("The longest gap, and the commands that failed in spite of one retry:")
        print(f"| event | {' | '.join(client.name for client in clients)} |\n|{'---|' * (len(clients) + 1)}")
        for event in ["stop", "kill"] if options.short else ["stop", "kill", "pause"] * options.rounds:
            complaints += run_event(event, cluster, clients, not options.short)
    except (Failed, servers.StartError) as error:
        complaints.append(str(error))
    finally:
        for client in clients:
            client.process.kill()
            client.process.wait()
        for node in cluster.group.members:
            node.kill()
    if complaints:
        print("".join(f"sentinel: {complaint}\n" for complaint in complaints) + f"sentinel: FAILED; the logs are in {directory}")
        return 1
    servers.remove(directory)
    print("sentinel: all clients followed the master")
    return 0


if __name__ == "__main__":
    sys.exit(main())
