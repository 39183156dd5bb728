"""Value compression on the HTML and JSON files of 2 to 50 KB below some directories.

Compares a node with one without compression: keys held in the same memory, CPU time per GET, and CPU time per SET of random bytes.
"""

import argparse
import itertools
import random
import statistics
from pathlib import Path

from resp import ReplyError

import server as servers
from harness.cluster import running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict

SHORT_DEFAULTS = {"requests": 1000, "files": 100, "maxmemory_mb": 16}
ROUNDS = 5
Command = tuple[str | bytes, ...]


def sample_files(directories: list[Path], suffix: str, count: int, seed: int) -> list[bytes]:
    paths = sorted(path for directory in directories for path in directory.rglob(f"*.{suffix}"))
    random.Random(seed).shuffle(paths)
    fitting = (path for path in paths if path.is_file() and 2_000 <= path.stat().st_size <= 50_000)
    return [path.read_bytes() for path in itertools.islice(fitting, count)]


def keys_held(node: servers.Server, values: list[bytes]) -> int:
    """Fills an empty node until it refuses a write."""
    with node.client() as client:
        client.call("FLUSHALL", "SYNC")
        for start in itertools.count(0, 16):
            replies = client.pipeline([("SET", f"key:{n}", values[n % len(values)]) for n in range(start, start + 16)])
            if error := next((reply for reply in replies if isinstance(reply, ReplyError)), None):
                if "OOM" not in str(error):
                    raise error
                break
        return int(client.call("DBSIZE"))


def cpu_us(node: servers.Server, commands: list[Command], pipeline: int) -> float:
    """The node's CPU time per command."""
    with node.client() as client:
        before = node.cpu_seconds()
        for start in range(0, len(commands), pipeline):
            for reply in client.pipeline(commands[start : start + pipeline]):
                if reply is None or isinstance(reply, ReplyError):
                    raise Failed(f"{commands[start][0]!r} answered {reply}")
        return float(node.cpu_seconds() - before) * 1e6 / len(commands)


def report(name: str, figures: list[float], target: float, is_minimum: bool = False) -> bool:
    """Prints a row, and returns whether its target is missed."""
    ratio = figures[1] / figures[0]
    holds = ratio >= target if is_minimum else ratio <= target
    cells = [f"{figure:.{0 if is_minimum else 2}f}" for figure in figures]
    print_row(name, *cells, f"{ratio:.2f}", f"{'at least' if is_minimum else 'at most'} {target}", verdict(holds))
    return not holds


def compare_cpu(nodes: list[servers.Server], name: str, commands: list[Command], target: float) -> int:
    missed = 0
    for pipeline in (1, 16):
        rounds = [[cpu_us(node, commands, pipeline) for node in nodes] for _ in range(ROUNDS)]
        medians = [statistics.median(figures) for figures in zip(*rounds, strict=True)]
        missed += report(f"µs per {name}, pipeline {pipeline}", medians, target)
    return missed


def compare(nodes: list[servers.Server], options: argparse.Namespace) -> int:
    print_head("figure", "plain", "compressed", "ratio", "target", "")
    missed, draw, sizes = 0, random.Random(options.seed + 1), list[int]()
    for suffix in ("html", "json"):
        values = sample_files(options.directories, suffix, options.files, options.seed)
        if not values:
            continue
        sizes += map(len, values)
        held = [keys_held(node, values) for node in nodes]
        missed += report(f"keys held, {len(values)} {suffix} files of {sum(map(len, values)) // len(values)} bytes", [*held], 2, True)
        # The last batch before the limit may have gaps.
        gets: list[Command] = [("GET", f"key:{draw.randrange(max(1, min(held) - 16))}") for _ in range(options.requests)]
        missed += compare_cpu(nodes, f"GET of {suffix}", gets, 2)
    if not sizes:
        raise Failed("there is no .html or .json file of 2 to 50 KB in these directories")
    for node in nodes:
        with node.client() as client:
            client.call("FLUSHALL", "SYNC")
            client.call("CONFIG", "SET", "maxmemory", "0")
    noise = [draw.randbytes(draw.choice(sizes)) for _ in range(500)]
    sets: list[Command] = [("SET", f"key:{draw.randrange(1000)}", draw.choice(noise)) for _ in range(options.requests)]
    return missed + compare_cpu(nodes, "SET of random bytes", sets, 1.1)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("directories", nargs="+", type=Path, metavar="DIRECTORY")
    parser.add_argument("--requests", type=positive(int), default=10_000, help="in each round (default %(default)s)")
    parser.add_argument("--files", type=positive(int), default=1_000, help="of each kind (default %(default)s)")
    parser.add_argument("--maxmemory-mb", type=positive(int), default=128, help="(default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    flags = ("--maxmemory", f"{options.maxmemory_mb}mb", "--value-compression")
    plain, compressed = (servers.ringfort(directory, "none", extra=(*flags, setting)) for setting in ("no", "yes"))
    with running(plain), running(compressed):
        return compare([plain, compressed], options)
