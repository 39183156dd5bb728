"""`scripts/run bench --peers --rows memory`: what the same data takes in the memory of ringfort and of Redis 8."""

import time
from collections.abc import Callable
from typing import NamedTuple

import server as servers
from harness import tools

AT_A_TIME = 1000
# A server goes on starting for a moment after its first answer.
SETTLES_SECONDS = 1


class Filling(NamedTuple):
    what: str
    amount: int
    command: Callable[[int], list[str]]
    # The most that ringfort may take of what Redis does.
    limit: float


def _entry(number: int) -> list[str]:
    return ["XADD", f"stream:{number % 10}", "*", "name", f"ann{number}", "age", str(number % 90), "city", "Dublin"]


def _hash(number: int) -> list[str]:
    pairs = [word for at in range(10) for word in (f"field{at}", f"value{at}")]
    return ["HSETEX", f"hash:{number}", "EX", "100000", "FIELDS", "10", *pairs]


FILLINGS = [
    Filling("1,000,000 stream entries of three fields", 1_000_000, _entry, 0.9),
    Filling("100,000 hashes of ten fields with deadlines", 100_000, _hash, 0.9),
]


def _megabytes(server: servers.Server, filling: Filling) -> float:
    """Resident memory beyond that of the empty server."""
    server.start()
    try:
        time.sleep(SETTLES_SECONDS)
        with server.client() as client:
            before = server.rss_bytes()
            for first in range(0, filling.amount, AT_A_TIME):
                client.pipeline([filling.command(number) for number in range(first, first + AT_A_TIME)])
            return float(server.rss_bytes() - before) / 1e6
    finally:
        server.kill()


def run(directory: str) -> bool:
    """Prints the table. False where a row is above its limit."""
    newer, holds = tools.redis_8(), True
    if not newer:
        return True
    print("| resident memory, MB | redis 8 | ringfort | ratio | limit | |\n|---|---|---|---|---|---|")
    for filling in FILLINGS:
        redis = servers.redis(directory)
        redis.binary = newer
        theirs, ours = _megabytes(redis, filling), _megabytes(servers.ringfort(directory, threads=0), filling)
        is_met = ours <= filling.limit * theirs
        holds &= is_met
        print(f"| {filling.what} | {theirs:.1f} | {ours:.1f} | {ours / theirs:.2f} | {filling.limit:.2f} | {'PASS' if is_met else 'FAIL'} |", flush=True)
    return holds
