"""What backups cost the clients of a node at half of its peak throughput: their p99, and its memory.

The targets are at most twice the p99 and 64 MiB more. Needs cargo, unless ELASTIC_LOAD names the load.
"""

import argparse
import os
import statistics
import subprocess
import time

from elastic_load import Load

import server as servers
from harness.flags import positive
from harness.workloads.filled_node import filled_node

SHORT_DEFAULTS = {"keys": 30_000, "rounds": 1}
VALUE_BYTES = 1024
PHASE_SECONDS = 5.0
CLOSED_DEPTH = 64
P99_TIMES_MAX = 2.0
MEMORY_MIB_MAX = 64.0


class Watched:
    """A node under an even load."""

    def __init__(self, node: servers.Server, load: Load) -> None:
        self.node, self.load = node, load

    def phase(self, name: str, command: subprocess.Popen[bytes] | None) -> tuple[float, float]:
        """The p99 of clients in ms, and what the node holds at most, in MiB. As long as the command runs, or for some seconds."""
        self.load.ask(f"phase {name}")
        began, most = time.monotonic(), 0.0
        while time.monotonic() - began < PHASE_SECONDS or (command is not None and command.poll() is None):
            most = max(most, self.node.rss_bytes() / 2**20)
            time.sleep(0.02)
            if command is not None and command.poll() is not None:
                break
        row = self.load.ask("phase between")
        p99 = float(row["p99_us"]) / 1000
        print(f"  {name:24} {time.monotonic() - began:5.1f} s   {row['per_second']:>9,.0f} commands/s   p99 {p99:6.2f} ms   {most:5.0f} MiB", flush=True)
        return p99, most


def median_p99(phases: list[tuple[float, float]]) -> float:
    return statistics.median(p99 for p99, _ in phases)


def backup(place: str, http: str, *more: str) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [servers.ringfort_binary(), "backup", place, "--http", http, *more], stdout=subprocess.DEVNULL, env=servers.clean_environment())


def measure(directory: str, node: servers.Server, load: Load, rounds: int) -> int:
    load.order(f"closed {CLOSED_DEPTH}")
    time.sleep(1)
    load.ask("phase most")
    time.sleep(4)
    rate = int(load.ask("phase between")["per_second"] / 2)
    load.ask("idle")
    load.order(f"open {rate}")
    time.sleep(2)
    watched, http, place = Watched(node, load), f"127.0.0.1:{node.http_port}", os.path.join(directory, "backups")
    quiet, busy = [], []
    for _ in range(rounds):
        quiet.append(watched.phase("without a backup", None))
        busy.append(watched.phase("during a backup", backup(place, http)))
    follower = backup(place, http, "--follow")
    try:
        time.sleep(PHASE_SECONDS)
        followed = [watched.phase("every change followed", None) for _ in range(rounds)]
    finally:
        follower.kill()
    without, during, following = map(median_p99, (quiet, busy, followed))
    print(f"in the median p99 {without:.2f} ms, {during:.2f} during a backup, {following:.2f} with every change followed")
    times, more = max(during, following) / without, max(row[1] for row in busy + followed) - quiet[0][1]
    print(f"{times:.1f} times that without (limit {P99_TIMES_MAX:g}); {more:.0f} MiB more at most (limit {MEMORY_MIB_MAX:g})")
    return (times > P99_TIMES_MAX) + (more > MEMORY_MIB_MAX)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--keys", type=positive(int), default=300_000, help="(default %(default)s)")
    parser.add_argument("--rounds", type=positive(int), default=5, help="(default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    with filled_node(directory, 1, keys=options.keys, value_bytes=VALUE_BYTES, get_per_mille=500) as (node, load):
        return measure(directory, node, load, options.rounds)
