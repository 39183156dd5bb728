"""CPU time of gets and sets on the memcached port, against memcached.

The servers are measured in turns, while the other one is idle. Needs memcached, and cargo unless MEMCACHED_LOAD names the load.
"""

import argparse
import statistics
import subprocess

import server as servers
from harness import tools
from harness.cluster import Memcached, running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row
from harness.waiting import wait_for_port

SHORT_DEFAULTS = {"rounds": 1, "operations": 20_000}
LOAD_SECONDS_MAX = 60
# The load's operation, and the number of keys in each request.
ROWS = {"set": ("set", 1), "get": ("get", 1), "get of 10 keys": ("get", 10), "binary set": ("binary-set", 1), "binary get": ("binary-get", 1)}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive(int), default=5, help="runs per server and row (default %(default)s)")
    parser.add_argument("--operations", type=positive(int), default=200_000, help="in each run (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    tools.need("memcached", "memcached")
    program = tools.example("elastic-load", "memcached-load", "MEMCACHED_LOAD")

    def load(port: int, operation: str, keys: int) -> int:
        """Returns operations per second."""
        command = [program, f"127.0.0.1:{port}", operation, str(options.operations), str(keys)]
        done = subprocess.run(command, capture_output=True, text=True, timeout=LOAD_SECONDS_MAX, check=False)
        if done.returncode:
            raise Failed(f"{' '.join(command)}: {done.stderr}")
        return int(done.stdout)

    port = servers.free_port()
    node = servers.ringfort(directory, threads=0, extra=["--memcached-port", str(port)])
    with running(node), running(Memcached(directory)) as real:
        wait_for_port(port)
        sides = [(real.port, real), (port, node)]
        for side_port, _ in sides:
            load(side_port, "fill", 1)
        print_head("what", "memcached, µs", "ringfort, µs", "ratio", "operations/s")
        for what, (operation, keys) in ROWS.items():
            taken: list[list[float]] = [[], []]
            rates: list[list[int]] = [[], []]
            for _ in range(options.rounds):
                for side, (side_port, server) in enumerate(sides):
                    before = server.cpu_seconds()
                    rates[side].append(load(side_port, operation, keys))
                    taken[side].append((server.cpu_seconds() - before) / options.operations * 1e6)
            theirs, ours = (statistics.median(samples) for samples in taken)
            print_row(what, f"{theirs:.2f}", f"{ours:.2f}", f"{ours / theirs:.2f}", ", ".join(f"{statistics.median(side):.0f}" for side in rates))
