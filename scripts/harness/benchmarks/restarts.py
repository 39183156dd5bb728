"""One of three cache nodes restarts empty, and is filled again.

Measures the time until it has caught up and the groups are joined, the peak memory, and the longest wait of a command at a healthy node.
Also compares pipelined SETs at that node before and meanwhile. With --documents there is a search index, which is searched at all
nodes; the CPU time of a healthy node's indexing is compared with that of the first build. Without, it also runs on earlier releases.
"""

import argparse
import contextlib
import json
import random
import re
import time
from pathlib import Path

from harness.checks.operations import get
from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.load import Load, Steps
from harness.report import print_head, print_row
from harness.waiting import UNAVAILABLE, wait_until
from server import Server

VALUE_BYTES, BATCH = 10_000, 100
SECONDS_MAX = 600


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--megabytes", type=int, default=1000, help="the size of the data")
    parser.add_argument("--documents", type=int, default=0, help="indexed hashes of 30 words")


def process_directory(node: Server) -> Path:
    if node.process is None:
        raise Failed("a node is not running")
    return Path("/proc", str(node.process.pid))


def peak_mebibytes(node: Server) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+)", (process_directory(node) / "status").read_text())[0]) >> 10


class Probe:
    """A light load, and what it has measured."""

    def __init__(self, nodes: list[Server], has_index: bool) -> None:
        self.nodes, self.has_index = nodes, has_index
        self.pipeline_seconds: list[float] = []
        self.search_seconds = [0.0]
        # By thread, because idle ones end.
        self.indexing_ns: dict[str, int] = {}

    def sample_threads(self, _number: int, _draw: random.Random) -> Steps:
        while True:
            for thread in (process_directory(self.nodes[0]) / "task").iterdir():
                with contextlib.suppress(OSError):
                    if (thread / "comm").read_text().startswith("ringfort-index"):
                        self.indexing_ns[thread.name] = int((thread / "schedstat").read_text().split()[0])
            time.sleep(0.1)
            yield 0

    def client(self, number: int, draw: random.Random) -> Steps:
        with self.nodes[number].client() as client:
            while True:
                began = time.monotonic()
                if number == 0:
                    replies = client.pipeline([("SET", f"small:{draw.randrange(1000)}", "x") for _ in range(16)])
                    self.pipeline_seconds.append(time.monotonic() - began)
                    if any(isinstance(reply, Exception) for reply in replies):
                        raise Failed(f"SET: {replies}")
                if self.has_index:
                    began = time.monotonic()
                    found = client.pipeline([("FT.SEARCH", "pages", "@id:[7 7]", "NOCONTENT")])[0]
                    self.search_seconds.append(time.monotonic() - began)
                    if found != [1, b"page:7"]:
                        raise Failed(f"FT.SEARCH: {found!r}")
                time.sleep(0.05)
                yield 1


def fill(node: Server, options: argparse.Namespace) -> None:
    draw, words = random.Random(options.seed), [f"w{number}" for number in range(5000)]
    with node.client() as client:
        if options.documents:
            client.call("FT.CREATE", "pages", "PREFIX", 1, "page:", "SCHEMA", "id", "NUMERIC", "body", "TEXT")
        for first in range(0, options.documents, BATCH):
            client.pipeline([("HSET", f"page:{it}", "id", it, "body", " ".join(draw.choices(words, k=30))) for it in range(first, first + BATCH)])
        for first in range(0, options.megabytes * BATCH, BATCH):
            client.pipeline([("SET", f"value:{it}", draw.randbytes(VALUE_BYTES)) for it in range(first, first + BATCH)])
        if client.call("DBSIZE") < options.documents + options.megabytes * BATCH:
            raise Failed("not all keys were stored")


def median_ms(seconds: list[float]) -> str:
    return f"{1000 * sorted(seconds)[len(seconds) // 2]:.1f} ms"


def run(options: argparse.Namespace, directory: str) -> None:
    flags = ("--profile", "cache", "--maxmemory", f"{2 * options.megabytes + 500}mb")
    with running(Cluster.ringfort(directory, 3, flags, durability="none")) as cluster:
        nodes = cluster.members
        probe = Probe(nodes, options.documents > 0)

        def is_whole() -> bool:
            view = json.loads(get(nodes[0], "/v1/cluster"))
            groups = set(re.findall(rb'"group":\s*(\d+)', get(nodes[0], "/v1/shards")))
            has_data = nodes[2].rss_bytes() > options.megabytes * BATCH * VALUE_BYTES
            return bool(has_data) and not view["shards_short"] and not any(view["moves"].values()) and len(groups) <= 1

        with Load(probe.sample_threads, 1, 0):
            fill(nodes[0], options)
            with Load(probe.client, len(nodes), options.seed):
                time.sleep(5)
            built_ns, before = sum(list(probe.indexing_ns.values())), probe.pipeline_seconds
            probe.pipeline_seconds, probe.search_seconds = [], [0.0]
            nodes[2].stop()
            began = time.monotonic()
            nodes[2].start()
            with Load(probe.client, len(nodes), options.seed):
                wait_until("the node has caught up", is_whole, SECONDS_MAX, pause_seconds=0.2, retry_on=UNAVAILABLE)
                took = time.monotonic() - began
        print_head("figure", "value")
        print_row("until the groups are joined", f"{took:.1f} s")
        print_row("peak memory of each node", ", ".join(f"{peak_mebibytes(node)} MiB" for node in nodes))
        print_row("longest wait", f"{max(probe.pipeline_seconds + probe.search_seconds):.2f} s")
        print_row("median of 16 pipelined SETs, before and meanwhile", f"{median_ms(before)}, {median_ms(probe.pipeline_seconds)}")
        if built_ns:
            print_row("indexing CPU time against the first build", f"{sum(probe.indexing_ns.values()) / built_ns - 1:.2f}")
