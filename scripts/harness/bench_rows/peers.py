"""`scripts/run bench --peers`: ringfort as it is started, beside every server of this protocol that the machine can run.

Redis 8 is what REDIS8_SERVER names, or comes from conda-forge; kevy comes from its crate. Both are kept in target/peers. What cannot be had is left out,
and said. scripts/least-server is no peer: it shows what no server can do without.
"""

import os
import random
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable

import server as servers
from harness import tools
from harness.fresh_memory import use_memory
from server import Server

KEVY_VERSION = "3.17.3"
KEY = "key:__rand_int__"
TEN_KEYS = [KEY] * 10

# What is measured: a name, the pipeline, redis-benchmark's words, and the most that ringfort may take of what the best peer does.
ROWS: list[tuple[str, int, list[str], float]] = [
    ("SET", 1, ["-t", "set"], 0.85),
    ("GET", 1, ["-t", "get"], 0.85),
    ("SET", 16, ["-t", "set"], 0.85),
    ("GET", 16, ["-t", "get"], 0.9),
    ("SET", 64, ["-t", "set"], 0.6),
    ("GET", 64, ["-t", "get"], 0.6),
    ("MGET of ten keys", 16, ["MGET", *TEN_KEYS], 0.5),
    ("MSET of ten keys", 16, ["-t", "mset"], 0.8),
    ("DEL of three keys", 16, ["DEL", KEY, KEY, KEY], 1.0),
    ("SINTER of two sets", 16, ["SINTER", "set:__rand_int__", "set:__rand_int__"], 1.0),
    ("COPY", 16, ["COPY", KEY, "copy:__rand_int__", "REPLACE"], 2.5),
    ("SET of 10 KB", 16, ["SET", KEY, "x" * 10_240], 1.9),
    ("XADD of three fields", 16, ["XADD", "stream:__rand_int__", "*", "name", "ann", "age", "41", "city", "Dublin"], 0.7),
    ("XREAD of 100 entries", 16, ["XREAD", "COUNT", "100", "STREAMS", "entries", "0"], 0.7),
    ("XREADGROUP with XACK", 16, [], 0.7),
    ("HSETEX", 16, ["HSETEX", "hash:__rand_int__", "EX", "1000", "FIELDS", "1", "field", "value"], 0.8),
    ("HGETEX", 16, ["HGETEX", "hash:__rand_int__", "EX", "1000", "FIELDS", "1", "field"], 0.8),
    ("GEOSEARCH of 100 among 100,000", 16, ["GEOSEARCH", "places", "FROMLONLAT", "1", "45", "BYRADIUS", "24", "km"], 0.8),
    ("PFADD", 16, ["PFADD", "visitors:__rand_int__", KEY], 0.8),
]

# Filled before they are measured, and the sets that SINTER looks at.
SEED = [["-t", "set"], ["SADD", "set:__rand_int__", "a", "b", "c", "d"]]

# What an operation takes of new memory beside its own words, in data, log and snapshots together.
MEMORY_BYTES = 400

# That a consumer group reads in one round.
GROUP_ENTRIES = 40_000

# Commands that a peer does not know, or that are compared with Redis alone.
TIMED_FIELDS = ["HSETEX", "HGETEX"]
UNKNOWN = {"redis": TIMED_FIELDS, "kevy": ["COPY", "XADD", "XREAD", "XREADGROUP", *TIMED_FIELDS, "GEOSEARCH", "PFADD"]}

# What a server comes to that only reads requests, logs and answers. It answers nothing else.
LEAST = "least"
LEAST_KNOWS = ["SET", "GET"]

Benchmark = Callable[[Server, list[str]], tuple[float, float]]


def kevy() -> str | None:
    found = os.path.join(tools.PEERS, "bin", "kevy")
    if not os.path.exists(found) and shutil.which("cargo"):
        cargo = ["cargo", "install", "--quiet", "--locked", f"kevy@{KEVY_VERSION}", "--root", str(tools.PEERS)]
        subprocess.run(cargo, check=False)
    return found if os.path.exists(found) else None


def least_server(directory: str) -> Server | None:
    if not shutil.which("cargo"):
        return None
    program = tools.example("least-server", "least-server", "LEAST_SERVER")
    port, own = servers.free_port(), os.path.join(directory, LEAST)
    os.makedirs(own)
    return Server(LEAST, program, [str(port), os.path.join(own, "log")], own, port)


def all_servers(directory: str) -> list[Server]:
    """The peers, and ringfort as it is started and with one thread."""
    found = [servers.redis(directory)]
    newer = tools.redis_8()
    if newer:
        other = servers.redis(directory)
        other.name, other.binary = "redis 8", newer
        found.append(other)
    program = kevy()
    if program:
        port, own = servers.free_port(), os.path.join(directory, "kevy")
        os.makedirs(own)
        # On more threads each of its operations takes twice as much.
        arguments = ["--port", str(port), "--dir", own, "--threads", "1"]
        found.append(Server("kevy", program, arguments, own, port))
    for name, is_there in (("Redis 8", newer), ("kevy", program)):
        if not is_there:
            print(f"bench: {name} cannot be had here, and is left out", file=sys.stderr)
    one_thread = servers.ringfort(directory, threads=1)
    one_thread.name = "ringfort --threads 1"
    least = least_server(directory)
    return [*found, servers.ringfort(directory, threads=0), one_thread, *([least] if least else [])]


def knows(server: Server, what: str) -> bool:
    command = what.split()[0]
    return command in LEAST_KNOWS if server.name == LEAST else command not in UNKNOWN.get(server.name, [])


def is_peer(name: str) -> bool:
    return not name.startswith("ringfort") and name != LEAST


def seed_once(server: Server) -> None:
    """What XREAD and GEOSEARCH look through: the same everywhere."""
    draw = random.Random(1)
    with server.client() as client:
        client.pipeline([["XADD", "entries", "*", "name", "ann", "age", str(number), "city", "Dublin"] for number in range(1000)])
        for first in range(0, 100_000, 500):
            places = [[str(draw.uniform(-10, 10)), str(draw.uniform(40, 50)), str(first + number)] for number in range(500)]
            client.call("GEOADD", "places", *[word for place in places for word in place])


def read_as_group(server: Server, pipeline: int) -> float:
    """A consumer takes entries one by one and acknowledges each: the server's CPU seconds. redis-benchmark cannot name what it has been given."""
    with server.client() as client:
        if client.call("EXISTS", "jobs") == 0:
            client.pipeline([["XADD", "jobs", f"{number + 1}-1", "name", "ann", "city", "Dublin"] for number in range(GROUP_ENTRIES)])
            client.call("XGROUP", "CREATE", "jobs", "workers", "0")
        client.call("XGROUP", "SETID", "jobs", "workers", "0")
        before = server.cpu_seconds()
        for first in range(0, GROUP_ENTRIES, pipeline):
            commands = []
            for number in range(first, min(first + pipeline, GROUP_ENTRIES)):
                commands += [["XREADGROUP", "GROUP", "workers", "ann", "COUNT", "1", "STREAMS", "jobs", ">"],
                             ["XACK", "jobs", "workers", f"{number + 1}-1"]]
            client.pipeline(commands)
        return float(server.cpu_seconds() - before)


def operations(server: Server, pipeline: int, words: list[str], seconds: float, benchmark: Benchmark) -> int:
    """How many keep a server busy for so long."""
    probe = 20_000 if pipeline == 1 or words[0] == "XREAD" else 50_000
    rate, _ = benchmark(server, ["-n", str(probe), "-P", str(pipeline), *words])
    return max(probe, int(rate * seconds) // 1000 * 1000)


def run(directory: str, rows: list[str], rounds: int, seconds: float, benchmark: Benchmark) -> bool:
    """Measures all and prints the table. False where a row is above its limit."""
    everybody = all_servers(directory)
    holds = True
    try:
        for server in everybody:
            server.start()
            for words in SEED:
                benchmark(server, ["-n", "400000", "-P", "16", *words])
            if knows(server, "XADD"):
                seed_once(server)
        names = [server.name for server in everybody]
        print("| CPU us per operation | " + " | ".join(names) + " | ringfort / best peer | limit | |")
        print("|" + "---|" * (len(names) + 4))
        for what, pipeline, words, limit in ROWS:
            if what.split()[0].lower() not in rows:
                continue
            able = [server for server in everybody if knows(server, what)]
            count = operations(able[0], pipeline, words, seconds, benchmark) if words else GROUP_ENTRIES
            spent: dict[str, list[float]] = {server.name: [] for server in able}
            for number in range(rounds):
                for server in able[:: -1 if number % 2 else 1]:
                    if what.startswith("DEL"):
                        benchmark(server, ["-n", "300000", "-P", "16", "-t", "set"])
                    use_memory(count * (MEMORY_BYTES + 3 * sum(map(len, words))))
                    if words:
                        _, cpu = benchmark(server, ["-n", str(count), "-P", str(pipeline), *words])
                    else:
                        cpu = read_as_group(server, pipeline)
                    spent[server.name].append(cpu * 1e6 / count)
            medians = {name: statistics.median(samples) for name, samples in spent.items()}
            ratio = medians["ringfort"] / min(median for name, median in medians.items() if is_peer(name))
            holds &= ratio <= limit
            cells = [f"{medians[name]:.2f}" if name in medians else "" for name in names]
            verdict = "PASS" if ratio <= limit else "FAIL"
            print(f"| {what}, pipeline {pipeline} | {' | '.join(cells)} | {ratio:.2f} | {limit:.2f} | {verdict} |", flush=True)
            time.sleep(0.2)
    except servers.StartError as error:
        sys.exit(f"bench: {error}")
    finally:
        for server in everybody:
            server.kill()
    return holds
