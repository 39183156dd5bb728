"""What many shards cost on three nodes: CPU time and traffic of an idle node, and CPU time per SET against 64 shards.

Needs redis-benchmark and ss (Debian: redis-tools, iproute2).
"""

import argparse
import os
import re
import statistics
import subprocess
import time


from harness import tools
from harness.cluster import Cluster, process_of, running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict

SHORT_DEFAULTS = {"shards": 128, "seconds": 2}
BASE_SHARDS = 64
IDLE_CPU_PERCENT_MAX = 1.0
IDLE_BYTES_MAX = 3000
SET_RATIO_MAX = 2.0
# Ethernet, IPv4, and TCP with timestamps.
HEADER_BYTES = 14 + 20 + 32
SETS = 300_000
RUNS = 3
RUN_SECONDS_MAX = 600
# Read leases are kept for ten seconds, and groups become idle about two seconds later.
SETTLE_SECONDS = 15


def sent_bytes(pids: list[int]) -> list[int]:
    """What each process has sent on its open connections, with the headers of all segments, acknowledgements and keepalives included."""
    listing = subprocess.run(["ss", "-tinpHO"], capture_output=True, text=True, check=True).stdout
    totals = dict.fromkeys(pids, 0)
    for line in listing.splitlines():
        fields = {name: int(value) for name, value in re.findall(r"\b(pid|bytes_sent|segs_out)[=:](\d+)", line)}
        if fields.get("pid") in totals:
            totals[fields["pid"]] += fields.get("bytes_sent", 0) + HEADER_BYTES * fields.get("segs_out", 0)
    return list(totals.values())


def idle_cost(group: Cluster, seconds: float) -> tuple[float, float]:
    """Percent of a core and bytes sent per second, of the node with the most."""
    time.sleep(SETTLE_SECONDS)
    pids = [process_of(member).pid for member in group.members]
    sent, cpu, began = sent_bytes(pids), [member.cpu_seconds() for member in group.members], time.monotonic()
    time.sleep(seconds)
    cpu_used = max(member.cpu_seconds() - before for member, before in zip(group.members, cpu, strict=True))
    bytes_used = max(after - before for after, before in zip(sent_bytes(pids), sent, strict=True))
    elapsed = time.monotonic() - began
    return 100 * cpu_used / elapsed, bytes_used / elapsed


def set_cost(group: Cluster) -> float:
    """Microseconds of CPU time of all nodes per SET. The first run creates the keys, and does not count."""
    command = [os.environ.get("REDIS_BENCHMARK", "redis-benchmark"), "-p", str(group.port), "-t", "set", "-P", "16", "-c", "50"]
    command += ["-n", str(SETS), "-r", "100000", "-d", "64", "-q"]
    costs = []
    for _ in range(1 + RUNS):
        before = group.cpu_seconds()
        run = subprocess.run(command, capture_output=True, text=True, check=False, timeout=RUN_SECONDS_MAX)
        if run.returncode != 0:
            raise Failed(f"redis-benchmark ended with {run.returncode}:\n{run.stdout}{run.stderr}")
        costs.append(1e6 * (group.cpu_seconds() - before) / SETS)
    return float(statistics.median(costs[1:]))


def measure(shards: int, seconds: float, directory: str) -> int:
    figures = []
    for count in (BASE_SHARDS, shards):
        # Leaders that follow the writes would move in the middle of a run.
        flags = ("--shards", str(count), "--leaders-follow-writes", "no")
        with running(Cluster.ringfort(directory, 3, flags)) as group:
            figures.append((*idle_cost(group, seconds), set_cost(group)))
    (base_cpu, base_bytes, base_set), (cpu, sent, per_set) = figures
    rows = [
        ("idle node, % of a core", f"{base_cpu:.2f}", f"{cpu:.2f}", f"{IDLE_CPU_PERCENT_MAX:.0f}", cpu <= IDLE_CPU_PERCENT_MAX),
        ("idle node, bytes sent per second", f"{base_bytes:.0f}", f"{sent:.0f}", str(IDLE_BYTES_MAX), sent <= IDLE_BYTES_MAX),
        ("SET at pipeline 16, µs", f"{base_set:.1f}", f"{per_set:.1f} ({per_set / base_set:.1f} x)", f"{SET_RATIO_MAX:.0f} x",
         per_set <= SET_RATIO_MAX * base_set),
    ]
    print_head("three nodes", f"{BASE_SHARDS} shards", f"{shards} shards", "limit", "")
    for *cells, holds in rows:
        print_row(*cells, verdict(holds))
    return sum(not holds for *_, holds in rows)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--shards", type=positive(int), default=1024, help="(default %(default)s)")
    parser.add_argument("--seconds", type=positive(float), default=10, help="how long idle nodes are observed (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    tools.need_redis_benchmark()
    tools.need("ss", "iproute2")
    return measure(options.shards, options.seconds, directory)
