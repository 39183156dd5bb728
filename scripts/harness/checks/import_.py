"""RDB and AOF files of real servers hold the same data after an import into one node and into three.

The files hold every type and encoding.

Needs redis-server 7.0 or newer. Redis 8.8 and Valkey 9.1 come from conda-forge through micromamba, unless REDIS8_SERVER and VALKEY_SERVER
name them. If one of these two is not available, it is left out with a message.
"""

import argparse
import os
import re
import time

from resp import Client

import server as servers
from harness import tools
from harness.cluster import Cluster, redis_server, run_ringfort, running
from harness.errors import Failed
from harness.flags import positive
from harness.waiting import wait_until
from harness.workloads import import_data

REWRITE_SECONDS_MAX = 300.0
# How servers are started, so that they write each type in each of its layouts.
PLAIN = ["--hash-max-listpack-entries", "0", "--zset-max-listpack-entries", "0", "--set-max-intset-entries", "0", "--rdbcompression", "no",
         "--rdbchecksum", "no", "--maxmemory-policy", "allkeys-lfu"]
VARIANTS: list[tuple[str, list[str]]] = [("", []), (", plain layouts", PLAIN)]


def run_import(path: str, port: int) -> str:
    """Returns what the command printed."""
    done = run_ringfort("import", path, "--port", str(port))
    return done.stdout + done.stderr


def compare(what: str, wanted: import_data.Contents, port: int) -> None:
    with Client(port) as client:
        import_data.require_equal(what, wanted, import_data.contents(client))


def write_files(server: servers.Server) -> list[tuple[str, import_data.Contents]]:
    """Has a server write a dump and an append-only file, the latter with its end torn off. Gives their paths and what they hold."""
    with server.client() as client:
        import_data.fill(client)
        time.sleep(0.01)
        client.call("SAVE")
        in_dump = import_data.contents(client)
        client.call("CONFIG", "SET", "appendonly", "yes")
        wait_until("the AOF is written", lambda: not re.search(rb"aof_rewrite_(in_progress|scheduled):1", client.call("INFO", "persistence")),
                   REWRITE_SECONDS_MAX, pause_seconds=0.02)
        import_data.change(client)
        time.sleep(0.4)
        in_log = import_data.contents(client)
    server.kill()
    log = os.path.join(server.directory, "appendonlydir")
    last = max(name for name in os.listdir(log) if name.endswith(".incr.aof"))
    with open(os.path.join(log, last), "ab") as file:
        file.write(b"*3\r\n$3\r\nSET\r\n$4\r\nhalf")
    return [(os.path.join(server.directory, "dump.rdb"), in_dump), (log, in_log)]


def compare_all(directory: str) -> int:
    programs = [("redis", tools.need_redis_server()), ("redis 8", tools.redis_8()), ("valkey 9.1", tools.valkey())]
    compared = 0
    with running(servers.ringfort(directory)) as alone, running(Cluster.ringfort(directory)) as cluster:
        targets = [("one node", alone), ("three nodes", cluster)]
        for name, program in programs:
            if not program:
                print(f"import: {name} cannot be had here, and is left out")
                continue
            for variant, flags in VARIANTS:
                with running(redis_server(directory, name, program, flags)) as source:
                    files = write_files(source)
                for path, wanted in files:
                    for where, target in targets:
                        with Client(target.port) as client:
                            import_data.ask(client, ["FLUSHALL"])
                            import_data.ask(client, ["FUNCTION", "FLUSH"])
                        said = run_import(path, target.port)
                        what = f"{os.path.basename(path)} of {name}{variant} into {where}"
                        compare(what, wanted, target.port)
                        if path.endswith("appendonlydir") and "truncated at byte" not in said:
                            raise Failed(f"{what}: nobody told of the torn end:\n{said}")
                        compared += 1
                    print(f"import: {os.path.basename(path)} of {name}{variant}: {len(wanted)} keys are equal", flush=True)
    return compared


def measure(directory: str, keys: int) -> None:
    """How long redis-server takes to load a dump, and how long it takes to import it."""
    source = servers.redis(directory, extra=["--enable-debug-command", "local"])
    with running(source), source.client(600) as client:
        client.call("DEBUG", "POPULATE", str(keys), "key", "10")
        client.call("SAVE")
        before, cpu = time.monotonic(), source.cpu_seconds()
        client.call("DEBUG", "RELOAD", "NOSAVE")
        print(f"import: redis-server loads {keys:,} keys in {time.monotonic() - before:.1f} s, {source.cpu_seconds() - cpu:.1f} s of CPU", flush=True)
    with running(servers.ringfort(directory)) as target:
        before, cpu = time.monotonic(), target.cpu_seconds()
        own = os.times()
        run_import(os.path.join(source.directory, "dump.rdb"), target.port)
        spent = os.times()
        by_program = spent.children_user + spent.children_system - own.children_user - own.children_system
        print(f"import: ringfort imports them in {time.monotonic() - before:.1f} s, {target.cpu_seconds() - cpu:.1f} s of CPU of the node "
              f"and {by_program:.1f} s of the command")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--keys", type=positive(int), help="also time the import of a dump with this many keys, against redis-server")


def run(options: argparse.Namespace, directory: str) -> None:
    compared = compare_all(directory)
    if options.keys:
        measure(directory, options.keys)
    print(f"import: all {compared} imports are equal to what the servers held")
