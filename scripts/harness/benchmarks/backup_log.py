"""CPU time of a flood of writes on a node that keeps every change (backup-log), against one that does not.

The target is 1.05 times at pipeline 16. Needs redis-benchmark.
"""

import argparse
import csv
import io
import os
import statistics
import tempfile
import time

from bench import run_while_serving

import server as servers
from harness import tools
from harness.flags import positive
from harness.fresh_memory import use_memory

KEYS = 1_000_000
# Requests that a node gets at its turn, at each pipeline. The first has no limit.
PIPELINES = {1: 10_000, 16: 300_000}
LIMITED_PIPELINE, RATIO_MAX = 16, 1.05
# Virtual machines become slower and faster by the second, so turns are short and many. Two processes of one program differ as well, each for as long as it
# runs: so new ones are started now and then.
ROUNDS, TURNS = 5, 30
SHORT_DEFAULTS = {"rounds": 1, "turns": 2}
# What a request takes of new memory, in log, backup and snapshots together.
MEMORY_BYTES = 800
# Until all that was written is in the backup.
WRITTEN_WITHIN_S = 3
FLOOD_SECONDS_MAX = 120


def flood(node: servers.Server, pipeline: int, requests: int) -> float:
    """The p99 of clients in milliseconds."""
    use_memory(requests * MEMORY_BYTES)
    program = tools.need_redis_benchmark()
    words = f"-t set -d 64 -c 50 -r {KEYS} -P {pipeline} -n {requests} --csv -p {node.port}"
    output = run_while_serving(node, [program, *words.split()], FLOOD_SECONDS_MAX)
    (row,) = csv.DictReader(io.StringIO(output))
    return float(row["p99_latency_ms"])


def measure(nodes: dict[str, servers.Server], pipeline: int, turns: int) -> dict[str, tuple[float, float]]:
    """By the nodes' names: microseconds of CPU time for each SET, with what the node does behind it, and the p99 of clients."""
    requests = PIPELINES[pipeline]
    waits: dict[str, list[float]] = {name: [] for name in nodes}
    before = {name: node.cpu_seconds() for name, node in nodes.items()}
    for turn in range(turns):
        for name in list(nodes)[:: -1 if turn % 2 else 1]:
            waits[name].append(flood(nodes[name], pipeline, requests))
    time.sleep(WRITTEN_WITHIN_S)
    spent = {name: (node.cpu_seconds() - before[name]) * 1e6 / (turns * requests) for name, node in nodes.items()}
    return {name: (spent[name], statistics.median(waits[name])) for name in nodes}


def measure_new(directory: str, turns: int) -> dict[int, dict[str, tuple[float, float]]]:
    """The same of two nodes that begin now, by pipeline."""
    followed = ["--backup-log", os.path.join(directory, "backup")]
    nodes = {name: servers.ringfort(directory, threads=0, extra=extra) for name, extra in (("alone", []), ("with backup-log", followed))}
    try:
        for node in nodes.values():
            node.start()
            flood(node, 16, 2 * KEYS)
        return {pipeline: measure(nodes, pipeline, turns) for pipeline in PIPELINES}
    finally:
        for node in nodes.values():
            node.kill()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive(int), default=ROUNDS, help="each with new processes (default %(default)s)")
    parser.add_argument("--turns", type=positive(int), default=TURNS, help="of each node in a round (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    starts = []
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory(dir=directory) as own:
            starts.append(measure_new(own, options.turns))
    ratio = 0.0
    for pipeline in PIPELINES:
        figures = [start[pipeline] for start in starts]
        for name in figures[0]:
            cpu, p99 = (statistics.median(column) for column in zip(*(figure[name] for figure in figures), strict=True))
            print(f"  pipeline {pipeline:<3} {name:<16} {cpu:6.2f} us   p99 {p99:5.2f} ms")
        ratios = sorted(figure["with backup-log"][0] / figure["alone"][0] for figure in figures)
        ratio = statistics.median(ratios)
        print(f"  pipeline {pipeline:<3} ratio {ratio:.3f}, from {ratios[0]:.3f} to {ratios[-1]:.3f}", flush=True)
    print(f"at pipeline {LIMITED_PIPELINE} a node that keeps every change takes {ratio:.2f} times the CPU, in the median (limit {RATIO_MAX:g})")
    return int(ratio > RATIO_MAX)
