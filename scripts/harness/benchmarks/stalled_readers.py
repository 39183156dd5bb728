"""The resident memory of a full cache of three nodes, while 1,000 clients of a follower do not read their replies.

The target is 1.5 x maxmemory + 32 MB at the peak, on every node and for each protocol. A client that does read must keep getting its replies.
"""

import argparse
import contextlib
import random
import socket
import time
from collections.abc import Callable
from dataclasses import dataclass

from resp import encode

from harness.benchmarks.complexity import check
from harness.cluster import Cluster, peak_resident_bytes, process_of, running
from harness.flags import positive
from harness.report import print_head, print_row, verdict

MB = 1 << 20
CLIENTS, MAXMEMORY_MB, REQUESTED_MB, SECONDS = 1000, 100, 30, 12


@dataclass
class Row:
    value_bytes: int
    # What a client sends, given its keys.
    request: Callable[[list[str]], bytes]
    protocol: str = "resp"


def gets(keys: list[str]) -> bytes:
    return b"".join(encode(("GET", key)) for key in keys)


ROWS = {
    "get-100kb": Row(100_000, gets),
    "get-10kb": Row(10_000, gets),
    "mget": Row(10_000, lambda keys: b"".join(encode(("MGET", *keys[at:at + 100])) for at in range(0, len(keys), 100))),
    "memcached": Row(100_000, lambda keys: f"get {' '.join(keys)}\r\n".encode(), "memcached"),
    "http": Row(100_000, lambda keys: "".join(f"GET /v1/keys/{key}/value HTTP/1.1\r\nHost: localhost\r\n\r\n" for key in keys).encode(), "http"),
    "subscribers": Row(10_000, lambda _: encode(("SUBSCRIBE", "news"))),
}


def measure(directory: str, nodes: int, row: Row) -> tuple[list[int], float]:
    """The peak of each node in MB, and the longest wait of the client that reads."""
    cluster = Cluster.ringfort(directory, nodes, ["--profile", "cache", "--maxmemory", f"{MAXMEMORY_MB}mb"], durability="none")
    served, rng = cluster.members[-1], random.Random(1)
    port = {"resp": served.port, "http": served.http_port, "memcached": cluster.add_port("--memcached-port")[-1]}[row.protocol]
    keys = [f"page:{number}" for number in range(MAXMEMORY_MB * MB * max(nodes, 3) // 3 // row.value_bytes)]
    requests = [row.request(rng.sample(keys, REQUESTED_MB * MB // row.value_bytes)) for _ in range(CLIENTS)]
    with running(cluster), cluster.client() as writer, served.client(60) as reader, contextlib.ExitStack() as stack:
        for key in keys:
            writer.call("SET", key, rng.randbytes(row.value_bytes))
        sockets = [stack.enter_context(socket.create_connection((served.host, port))) for _ in requests]
        for client, request in zip(sockets, requests, strict=True):
            client.sendall(request)
        longest, end = 0.0, time.monotonic() + SECONDS
        while (began := time.monotonic()) < end:
            check(reader.pipeline([("GET", rng.choice(keys)), *[("PUBLISH", "news", rng.randbytes(1000)) for _ in range(50)]]))
            longest = max(longest, time.monotonic() - began)
            time.sleep(0.01)
        return [peak_resident_bytes(process_of(member).pid) // MB for member in cluster.members], longest


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rows", nargs="*", choices=ROWS, default=list(ROWS), help="what the clients request (default all)")
    parser.add_argument("--nodes", type=positive(int), default=3, help="cluster size (default 3)")


def run(options: argparse.Namespace, directory: str) -> int:
    missed = 0
    print_head("requests", "peak of each node, MB", "longest wait, s", "")
    for name in options.rows:
        peaks, wait = measure(directory, options.nodes, ROWS[name])
        holds = max(peaks) <= 1.5 * MAXMEMORY_MB + 32
        print_row(name, ", ".join(map(str, peaks)), f"{wait:.2f}", verdict(holds))
        missed += not holds
    return missed
