"""CPU time of what WordPress and Magento do with a cache: flushes by prefix and by tag, and tagged saves.

ringfort runs with `--profile cache` on three and on five nodes, beside Redis 8.8 with two replicas. A flush is one script that finds its keys.
The targets are 2 times Redis' CPU time on three nodes, and 4 times for a flush on five. Bit reads of a compressed value may cost 2 times those
of the same value uncompressed.

--short needs no Redis and measures nothing: on five nodes, it flushes 60,000 keys while other clients save, and checks the remaining keys.
"""

import argparse
import contextlib
import functools
import itertools
import random
import statistics
import threading
from collections.abc import Callable, Sequence

from resp import Client, encode

from harness.benchmarks.complexity import check
from harness.cluster import Cluster, balanced, running, wait_until_idle
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.waiting import wait_until

SHORT_DEFAULTS = {"keys": 60_000}
SETTINGS = ("--profile", "cache", "--maxmemory", "2gb")
FLUSH_RATIOS_MAX = {3: 2.0, 5: 4.0}
SAVE_RATIO_MAX = BITS_RATIO_MAX = 2.0
BATCH_KEYS, SAVES, BIT_READS, BITMAP_BYTES = 2000, 4000, 40_000, 1 << 20
FLUSHES = {
    "prefix": """local at = '0' repeat local page = redis.call('SCAN', at, 'MATCH', 'page:*') at = page[1]
                 for _, key in ipairs(page[2]) do redis.call('DEL', key) end until at == '0'""",
    "tag": "for _, id in ipairs(redis.call('SMEMBERS', ARGV[1])) do redis.call('UNLINK', 'page:' .. id) end redis.call('UNLINK', ARGV[1])",
}

Command = Sequence[str | bytes | int]


def cpu_seconds(group: Cluster, work: Callable[[], object]) -> float:
    wait_until_idle(group)
    before = group.cpu_seconds()
    work()
    wait_until_idle(group, 0.1)
    return float(group.cpu_seconds() - before)


def fill(client: Client, keys: int) -> None:
    client.call("FLUSHDB")
    for first in range(0, keys, BATCH_KEYS):
        ids = range(first, min(first + BATCH_KEYS, keys))
        check(client.pipeline([("MSET", *(word for number in ids for word in (f"page:{number}", "v" * 100))), ("SADD", "tag", *ids)]))


def check_flushed(client: Client, keys: int) -> None:
    if left := sum(client.call("EXISTS", *(f"page:{number}" for number in range(first, first + BATCH_KEYS))) for first in range(0, keys, BATCH_KEYS)):
        raise Failed(f"{left} of {keys} pages are left after a flush")


def flush_seconds(cluster: Cluster, script: str, keys: int) -> float:
    with Client(cluster.port, timeout=120) as client:
        fill(client, keys)
        seconds = cpu_seconds(cluster, lambda: client.call("EVAL", script, 0, "tag"))
        check_flushed(client, keys)
        return seconds


def save(name: str) -> list[Command]:
    return [("MULTI",), ("HSET", f"page:{name}", "d", "v" * 1000, "t", "a,b,tag"), ("SADD", "tags", "a", "b", "tag"),
            *(("SADD", tag, name) for tag in ("a", "b", "tag")), ("EXEC",)]


def save_microseconds(cluster: Cluster, count: int) -> float:
    """Each of `count` clients has one save in flight."""
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(Client(cluster.port)) for _ in range(count)]
        clients[0].call("FLUSHDB")

        def save_all() -> None:
            for first in range(0, SAVES, count):
                for number, client in enumerate(clients, first):
                    client.send_raw(b"".join(map(encode, save(str(number)))))
                check([client.read() for client in clients for _ in save("")])

        return cpu_seconds(cluster, save_all) / SAVES * 1e6


def measure(cluster: Cluster, options: argparse.Namespace) -> dict[str, float]:
    works: dict[str, Callable[[], float]] = {f"flush by {name}, s": functools.partial(flush_seconds, cluster, script, options.keys)
                                             for name, script in FLUSHES.items()}
    works |= {f"tagged save, {count} in flight, µs": functools.partial(save_microseconds, cluster, count) for count in (1, 20)}
    return {name: statistics.median(work() for _ in range(options.rounds)) for name, work in works.items()}


def bit_read_ratio(cluster: Cluster, command: Callable[[str, int], Command], rounds: int) -> float:
    """The CPU time on a value that was stored with SET, divided by that on one that SETRANGE has left uncompressed."""
    draw, bitmap = random.Random(1), bytearray(BITMAP_BYTES)
    for _ in range(20_000):
        bitmap[draw.randrange(BITMAP_BYTES)] |= 1 << draw.randrange(8)
    with Client(cluster.port) as client:
        check(client.pipeline([("DEL", "plain"), ("SET", "compressed", bytes(bitmap)), ("SETRANGE", "plain", 0, bytes(bitmap))]))

        def seconds(key: str) -> float:
            batches = [[command(key, draw.randrange(8 * BITMAP_BYTES)) for _ in range(100)] for _ in range(BIT_READS // 100)]
            return cpu_seconds(cluster, lambda: [check(client.pipeline(batch)) for batch in batches])

        return statistics.median(seconds("compressed") / seconds("plain") for _ in range(rounds))


def flush_beside_saves(cluster: Cluster, script: str, keys: int) -> None:
    """The tag keeps growing, so a flush that released its locks to fetch the new keys would never end."""
    is_over, saved = threading.Event(), []

    def keep_saving() -> None:
        with cluster.members[1].client() as saver:
            for number in itertools.takewhile(lambda _: not is_over.wait(0.005), itertools.count()):
                saved.append(saver.pipeline(save(f"new{number}"))[-1])

    with Client(cluster.port, timeout=120) as client:
        fill(client, keys)
        thread = threading.Thread(target=keep_saving)
        thread.start()
        try:
            wait_until("a page is saved", lambda: saved, 30)
            client.call("EVAL", script, 0, "tag")
        finally:
            is_over.set()
            thread.join()
        check(saved)
        check_flushed(client, keys)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--keys", type=positive(int), default=400_000, help="per flush (default 400000)")
    parser.add_argument("--rounds", type=positive(int), default=3, help="samples per figure (default 3)")


def run(options: argparse.Namespace, directory: str) -> int:
    if options.short:
        with running(balanced(directory, 5, SETTINGS, "none")) as cluster:
            for script in FLUSHES.values():
                flush_beside_saves(cluster, script, options.keys)
        return 0
    with running(Cluster.redis_8(directory, replicas=2)) as cluster:
        of_redis = measure(cluster, options)
    missed = 0
    print_head("CPU time", "nodes", "ringfort", "Redis", "ratio", "")
    for nodes, flush_ratio_max in FLUSH_RATIOS_MAX.items():
        with running(balanced(directory, nodes, SETTINGS, "none")) as cluster:
            rows = [(name, f"{own:.2f}", f"{of_redis[name]:.2f}", own / of_redis[name],
                     flush_ratio_max if "flush" in name else SAVE_RATIO_MAX if nodes == 3 else None)
                    for name, own in measure(cluster, options).items()]
            if nodes == 3:
                rows.append(("GETBIT, compressed", "", "", bit_read_ratio(cluster, lambda key, at: ("GETBIT", key, at), options.rounds), BITS_RATIO_MAX))
                ratio = bit_read_ratio(cluster, lambda key, at: ("BITFIELD", key, "GET", "u8", at), options.rounds)
                rows.append(("BITFIELD GET, compressed", "", "", ratio, BITS_RATIO_MAX))
        for name, own, other, ratio, ratio_max in rows:
            print_row(name, str(nodes), own, other, f"{ratio:.2f}", verdict(ratio <= ratio_max) if ratio_max else "no target")
            missed += bool(ratio_max and ratio > ratio_max)
    return missed
