"""CPU time and p99 latency of a full cache with large values, beside Redis 8.8 and memcached.

Three nodes with `--profile cache` are compared with a Redis primary and two replicas, and one node with memcached through its protocol.
The keys would need twice the memory, so half of the SETs evict. Sixteen clients per node use no pipeline. All server processes count.
The systems take turns, and each figure is a median. Needs redis-benchmark, memcached and memcaslap.
"""

import argparse
import csv
import json
import random
import re
import statistics
import subprocess
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from harness import tools
from harness.benchmarks.cache_work import cpu_seconds
from harness.cluster import Cluster, Memcached, running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row
from harness.waiting import wait_for_port

SHORT_DEFAULTS = {"megabytes": 16, "rounds": 1}
MIB = 1 << 20
CLIENTS = 16
LOAD_SECONDS_MAX = 600
# The commands of a sample for each MiB of memory, by the size of a value.
COMMANDS = {1_000: 480, 10_000: 240, 100_000: 48}
WORKLOADS: dict[str, dict[str, float]] = {"SET": {"SET": 1.0}, "90 % GET": {"GET": 0.9, "SET": 0.1}}


def random_value(size: int) -> bytes:
    """Base64 of random bytes, which LZ4 cannot shrink."""
    return bytes(random.Random(1).choices(b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/", k=size))


def json_value(size: int) -> bytes:
    """Rows of a query result, which LZ4 shrinks to about a third."""
    draw = random.Random(1)
    rows = [{"id": draw.randrange(10**6), "status": draw.choice(["open", "paid", "shipped"]), "total": draw.randrange(10**5) / 100,
             "customer": {"name": f"Customer {draw.randrange(1000)}", "country": draw.choice(["DE", "FR", "US"])}} for _ in range(size // 80)]
    return json.dumps(rows).encode()[:size]


# Each kind of value, and how many times the memory its keys would need uncompressed.
VALUES: dict[str, tuple[Callable[[int], bytes], int]] = {"random": (random_value, 2), "JSON": (json_value, 6)}


def resp_load(ports: Sequence[int], shares: Mapping[str, float], value: bytes, keys: int, count: int, pipeline: int = 1) -> float:
    """Returns the highest p99 of the load generators, in milliseconds. redis-benchmark fails at the first error reply."""

    def load(port: int, name: str) -> float:
        flags = ["-p", port, "-r", keys, "-P", pipeline, "-c", max(1, round(CLIENTS * shares[name])), "-n", int(count * shares[name] / len(ports))]
        command = ["redis-benchmark", "--csv", *map(str, flags), *["-x"] * (name == "SET"), name, "key:__rand_int__"]
        done = subprocess.run(command, input=value * (name == "SET"), capture_output=True, timeout=LOAD_SECONDS_MAX, check=False)
        if done.returncode:
            raise Failed(f"{' '.join(command)}: {done.stderr.decode(errors='replace')[-200:]}")
        # The title contains the value.
        return float(next(csv.reader([done.stdout.splitlines()[-1].decode().rsplit('","', 2)[1]]))[0])

    with ThreadPoolExecutor(len(ports) * len(shares)) as pool:
        return max(job.result() for job in [pool.submit(load, port, name) for port in ports for name in shares])


def memcached_load(port: int, shares: Mapping[str, float], size: int, count: int, directory: str) -> float:
    """memcaslap sets new keys, and gets those that it has set. It reports no percentiles."""
    config = Path(directory, "memcaslap.cfg")
    config.write_text(f"key\n16 16 1\nvalue\n{size} {size} 1\ncmd\n0 {shares['SET']}\n1 {shares.get('GET', 0)}\n", encoding="ascii")
    command = ["memcaslap", "-s", f"127.0.0.1:{port}", "-F", str(config), "-T", "1", "-c", str(CLIENTS), "-x", str(count), "-B"]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True, timeout=LOAD_SECONDS_MAX)
    return 0


def medians(systems: Sequence[tuple[Cluster, Callable[[], float]]], count: int, rounds: int) -> list[tuple[float, float]]:
    """For each system: the microseconds per command, and the result of its load."""

    def sample(cluster: Cluster, load: Callable[[], float]) -> tuple[float, float]:
        results: list[float] = []
        return cpu_seconds(cluster, lambda: results.append(load())) / count * 1e6, results[0]

    samples = zip(*[[sample(*system) for system in systems] for _ in range(rounds)], strict=True)
    return [(statistics.median(cpu for cpu, _ in own), statistics.median(result for _, result in own)) for own in samples]


def hit_ratio(cluster: Cluster) -> str:
    """Of all members, since their statistics were reset."""
    stats = b"".join(cluster.call(member, "INFO", "stats") for member in cluster.members)
    hits, misses = (sum(map(int, re.findall(rb"^keyspace_%s:(\d+)" % name, stats, re.MULTILINE))) for name in (b"hits", b"misses"))
    return f"{hits / (hits + misses):.0%}" if hits + misses else ""


def compare_with_redis(options: argparse.Namespace, directory: str) -> None:
    memory = options.megabytes * MIB
    print_head("three nodes", "value", "Redis, µs", "ringfort, µs", "ratio", "p99 of Redis, ms", "p99 of ringfort, ms", "hits of Redis", "hits of ringfort")
    nodes = Cluster.ringfort(directory, 3, ["--profile", "cache", "--maxmemory", str(memory)], durability="none")
    with running(Cluster.redis_8(directory, replicas=2)) as redis, running(nodes):
        for member in redis.members:
            redis.call(member, "CONFIG", "SET", "maxmemory", memory, "maxmemory-policy", "allkeys-lru")
        systems = [(redis, [redis.port] * 3), (nodes, [member.port for member in nodes.members])]
        for kind, (make, oversize) in VALUES.items():
            for size, commands in COMMANDS.items():
                value, keys, count = make(size), oversize * memory // size, commands * options.megabytes
                for cluster, ports in systems:
                    cluster.call(cluster.members[0], "FLUSHALL")
                    resp_load(ports, WORKLOADS["SET"], value, keys, keys * 3 // 2, pipeline=max(1, 16_000 // size))
                    if not cluster.call(cluster.members[0], "DBSIZE") < keys * 3 // 4:
                        raise Failed(f"{cluster.name} is not full")
                for name, shares in WORKLOADS.items():
                    loads = [(cluster, partial(resp_load, ports, shares, value, keys, count)) for cluster, ports in systems]
                    for cluster, _ in systems:
                        for member in cluster.members:
                            cluster.call(member, "CONFIG", "RESETSTAT")
                    (theirs, their_p99), (ours, our_p99) = medians(loads, count, options.rounds)
                    figures = f"{theirs:.1f}", f"{ours:.1f}", f"{ours / theirs:.2f}", f"{their_p99:.1f}", f"{our_p99:.1f}"
                    print_row(name, f"{size // 1000} KB, {kind}", *figures, hit_ratio(redis), hit_ratio(nodes))


def compare_with_memcached(options: argparse.Namespace, directory: str) -> None:
    memory = options.megabytes * MIB
    print_head("one node", "value", "memcached, µs", "ringfort, µs", "ratio")
    for size, commands in COMMANDS.items():
        # memcached would keep the pages of the previous size.
        real = Cluster([Memcached(directory, flags=["-m", str(options.megabytes)])])
        node = Cluster.ringfort(directory, 1, ["--profile", "cache", "--maxmemory", str(memory)], durability="none")
        systems, count = [(real, real.port), (node, node.add_port("--memcached-port")[0])], commands * options.megabytes
        with running(real), running(node):
            for _, port in systems:
                wait_for_port(port)
                memcached_load(port, WORKLOADS["SET"], size, memory // size, directory)
            for name, shares in WORKLOADS.items():
                loads = [(cluster, partial(memcached_load, port, shares, size, count, directory)) for cluster, port in systems]
                (theirs, _), (ours, _) = medians(loads, count, options.rounds)
                print_row(name, f"{size // 1000} KB", f"{theirs:.1f}", f"{ours:.1f}", f"{ours / theirs:.2f}")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--megabytes", type=positive(int), default=128, help="the memory limit of each server, in MiB (default 128)")
    parser.add_argument("--rounds", type=positive(int), default=5, help="samples per figure (default 5)")


def run(options: argparse.Namespace, directory: str) -> None:
    tools.need_redis_benchmark()
    tools.need("memcached", "memcached")
    tools.need("memcaslap", "libmemcached-tools")
    compare_with_redis(options, directory)
    compare_with_memcached(options, directory)
