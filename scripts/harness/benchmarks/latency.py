"""Client latency at a quarter and at half of redis-server's peak throughput, against redis-server.

Clients send one command at a time, half of them writes, and both servers write a log. The target is Redis' p99 at half of the load.

Needs redis-server, two processors, and cargo unless TIMED_LOAD names the load.
"""

import argparse
import os
import statistics
import subprocess

import server as servers
from harness import tools
from harness.flags import positive

SHORT_DEFAULTS = {"rounds": 1}
SECONDS = 2


def load(program: str, node: servers.Server, per_second: int) -> list[float]:
    """Commands a second, and p50, p99 and p99.9 in microseconds."""
    command = [program, str(node.port), str(SECONDS), str(per_second)]
    return [float(word) for word in subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout.split()]


def keep_apart(nodes: list[servers.Server]) -> None:
    """The load gets a processor for itself, and the servers all others. One that is woken where the load runs would wait there for milliseconds."""
    own, *others = sorted(os.sched_getaffinity(0))
    if not others:
        raise servers.StartError("this needs two processors")
    for node in nodes:
        assert node.process is not None
        for thread in os.listdir(f"/proc/{node.process.pid}/task"):
            os.sched_setaffinity(int(thread), others)
    os.sched_setaffinity(0, [own])


def compare(program: str, nodes: dict[str, servers.Server], per_second: int, rounds: int) -> bool:
    """Prints the medians of each server at one load. False where ringfort's p99 is above that of Redis."""
    seen: dict[str, list[list[float]]] = {name: [] for name in nodes}
    for _ in range(rounds):
        for name, node in nodes.items():
            seen[name].append(load(program, node, per_second)[1:])
    medians: dict[str, list[float]] = {name: [statistics.median(column) for column in zip(*rows, strict=True)] for name, rows in seen.items()}
    for name, row in medians.items():
        print(f"| {per_second:,} | {name} | " + " | ".join(f"{it:,.0f}" for it in row) + " |", flush=True)
    return medians["ringfort"][1] <= medians["redis-server"][1]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive(int), default=5, help="runs per server and load (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    tools.need_redis_server()
    program = tools.example("timed-load", "timed-load", "TIMED_LOAD")
    nodes = {"redis-server": servers.redis(directory, appendonly=True), "ringfort": servers.ringfort(directory, threads=0)}
    try:
        for node in nodes.values():
            node.start()
        keep_apart(list(nodes.values()))
        for node in nodes.values():
            # Writes most keys.
            load(program, node, 0)
        most = statistics.median(load(program, nodes["redis-server"], 0)[0] for _ in range(3))
        print(f"redis-server carries {most:,.0f} commands a second from this load")
        print("| commands a second | microseconds | p50 | p99 | p99.9 |")
        print("|---|---|---|---|---|")
        compare(program, nodes, int(most / 4), options.rounds)
        return int(not compare(program, nodes, int(most / 2), options.rounds))
    finally:
        for node in nodes.values():
            node.kill()
