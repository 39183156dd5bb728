"""Pipelines of `MULTI; SET; SET; EXEC` on keys of different shards, for `scripts/run bench`. redis-benchmark cannot send transactions."""

import itertools
import random
import sys
import time
from contextlib import ExitStack

from resp import encode

from harness.key_placement import shard
from server import Server

# As in the rows that redis-benchmark drives.
CLIENTS = 50
VALUE = "x" * 64
REPLY = b"+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n"


class MultiLoad:
    """The requests are encoded once, so that Python can keep a server busy."""

    def __init__(self, keys: int, pipeline: int) -> None:
        draw = random.Random(1)
        shards = {key: shard(key) for key in (f"key:{number:012}" for number in range(keys))}
        names = list(shards)
        pairs = (pair for pair in (draw.sample(names, 2) for _ in itertools.count()) if shards[pair[0]] != shards[pair[1]])
        blocks = (b"".join(map(encode, [["MULTI"], ["SET", one, VALUE], ["SET", other, VALUE], ["EXEC"]])) for one, other in pairs)
        self.pipeline = pipeline
        self.requests = [b"".join(itertools.islice(blocks, pipeline)) for _ in range(keys // pipeline)]

    def run(self, server: Server, seconds: float) -> tuple[float, float]:
        """Returns transactions per second, and microseconds of the server's CPU time per transaction."""
        requests, expected, answered = itertools.cycle(self.requests), REPLY * self.pipeline, 0
        with ExitStack() as stack:
            clients = [stack.enter_context(server.client()) for _ in range(CLIENTS)]
            started, before = time.monotonic(), server.cpu_seconds()
            for client in clients:
                client.send_raw(next(requests))
            is_last_round = False
            while not is_last_round:
                is_last_round = time.monotonic() - started > seconds
                for client in clients:
                    if (reply := client.stream.read(len(expected))) != expected:
                        sys.exit(f"bench: {server.name} answered a pipeline of transactions with {reply!r}")
                    answered += self.pipeline
                    if not is_last_round:
                        client.send_raw(next(requests))
            return answered / (time.monotonic() - started), (server.cpu_seconds() - before) * 1e6 / answered
