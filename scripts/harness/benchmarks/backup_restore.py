"""The time to restore 1 GiB, against a restart with the same data.

The target is twice as long. Needs cargo, unless ELASTIC_LOAD names the load.
"""

import argparse
import os
import statistics
import time

import server as servers
from harness.cluster import run_ringfort
from harness.flags import positive
from harness.fresh_memory import use_memory
from harness.workloads.filled_node import filled_node

# Together 1 GiB, of values that hardly compress.
KEYS, VALUE_BYTES = 950_000, 1024
SHORT_DEFAULTS = {"keys": 50_000, "rounds": 1}
# The fresh memory that a restart or a restore may use: 8 GiB in all.
MEMORY_BYTES_PER_KEY = (8 << 30) // KEYS
RESTARTS_MAX = 2.0


def timed(*words: str) -> float:
    """Runs one of our commands, which has to do well, and gives the seconds that it took."""
    began = time.monotonic()
    run_ringfort(*words)
    return time.monotonic() - began


def keys_of(node: servers.Server) -> int:
    with node.client() as client:
        return int(client.call("DBSIZE"))


def restart(node: servers.Server) -> float:
    """Seconds until it answers again with all that it had."""
    held = keys_of(node)
    node.stop()
    use_memory(held * MEMORY_BYTES_PER_KEY)
    began = time.monotonic()
    node.start()
    if keys_of(node) != held:
        raise servers.StartError("keys are missing after a restart")
    return time.monotonic() - began


def restore(directory: str, place: str, keys: int) -> float:
    """Seconds until an empty node has everything."""
    node = servers.ringfort(directory, threads=0)
    use_memory(keys * MEMORY_BYTES_PER_KEY)
    try:
        node.start()
        took = timed("restore", place, "--port", str(node.port))
        if keys_of(node) != keys:
            raise servers.StartError(f"{keys_of(node)} of {keys} keys were restored")
        return took
    finally:
        node.kill()
        servers.remove(node.directory)


def measure(directory: str, node: servers.Server, rounds: int) -> int:
    place, keys = os.path.join(directory, "backups"), keys_of(node)
    print(f"{keys:,} keys; their backup took {timed('backup', place, '--http', f'127.0.0.1:{node.http_port}'):.1f} s", flush=True)
    restarts, restores = [], []
    for _ in range(rounds):
        restarts.append(restart(node))
        restores.append(restore(directory, place, keys))
        print(f"  a restart {restarts[-1]:.2f} s, a restore {restores[-1]:.2f} s", flush=True)
    times = statistics.median(restores) / statistics.median(restarts)
    print(f"in the median a restore takes {times:.1f} times as long as a restart (limit {RESTARTS_MAX:g})")
    return int(times > RESTARTS_MAX)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--keys", type=positive(int), default=KEYS, help="of 1 KiB each (default %(default)s)")
    parser.add_argument("--rounds", type=positive(int), default=5, help="(default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    with filled_node(directory, 0, keys=options.keys, value_bytes=VALUE_BYTES) as (node, load):
        load.kill()
        return measure(directory, node, options.rounds)
