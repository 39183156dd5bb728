"""The memory of searches over many matches, and of FT.CREATE and FT.ALTER on a full cache.

Ten rows may add 16 MB to a node. An index must keep it within 1.5 x maxmemory + 32 MB.
"""

import argparse
import random
import time
from pathlib import Path

from harness.benchmarks.complexity import check
from harness.cluster import Cluster, peak_resident_bytes, process_of, running
from harness.flags import positive
from harness.report import print_head, print_row, verdict

MB = 1 << 20
ADDED_MB_MAX, MAXMEMORY_MB, BATCH = 16, 128, 1000
QUERIES = ("FT.SEARCH idx * SORTBY n DESC", "FT.SEARCH idx w0000000", "FT.AGGREGATE idx * LOAD * SORTBY 2 @n DESC MAX 10",
           "FT.AGGREGATE idx * APPLY @n%10 AS g GROUPBY 1 @g REDUCE AVG 1 @n", "FT.AGGREGATE idx * LOAD * WITHCURSOR COUNT 10")
CHANGES = {"FT.CREATE": ["FT.CREATE idx SCHEMA n NUMERIC t TEXT"], "FT.ALTER": ["FT.CREATE idx SCHEMA n NUMERIC", "FT.ALTER idx SCHEMA ADD t TEXT"]}


def peaks(cluster: Cluster) -> list[int]:
    """Of each node, in MB, since the last call."""
    ids = [process_of(member).pid for member in cluster.members]
    found = [peak_resident_bytes(pid) // MB for pid in ids]
    for pid in ids:
        Path(f"/proc/{pid}/clear_refs").write_text("5")
    return found


def fill(cluster: Cluster, documents: int, words: int, vocabulary: int) -> None:
    rng = random.Random(1)

    def text() -> str:
        return " ".join(f"w{it:07x}" for it in rng.choices(range(vocabulary), k=words))

    with cluster.members[0].client(60) as client:
        for first in range(0, documents, BATCH):
            check(client.pipeline([("HSET", f"doc:{number}", "n", number, "t", text()) for number in range(first, first + BATCH)]))


def define(cluster: Cluster, line: str) -> None:
    """Returns when every node has built the index."""
    with cluster.client() as client:
        check(client.pipeline([line.split(), ("CONFIG", "SET", "search-timeout", 300_000)]))
    for member in cluster.members:
        with member.client(300) as client:
            check(client.pipeline([("FT.SEARCH", "idx", "*", "LIMIT", 0, 0)]))
            while "indexes_indexing:0" not in str(client.call("INFO", "search")):
                time.sleep(0.1)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--documents", type=positive(int), default=1_000_000, help="matches of each query (default 1,000,000)")
    parser.add_argument("--vocabulary", type=positive(int), default=20_000, help="different words in the full cache (default 20,000)")
    parser.add_argument("--nodes", type=positive(int), default=3, help="cluster size (default 3)")


def run(options: argparse.Namespace, directory: str) -> int:
    missed = 0
    print_head("command", "MB", "seconds", "")
    with running(Cluster.ringfort(directory, options.nodes, durability="none")) as cluster, cluster.members[-1].client(300) as client:
        fill(cluster, options.documents, 1, 1)
        define(cluster, CHANGES["FT.CREATE"][0])
        for query in QUERIES:
            peaks(cluster)
            before, began = peaks(cluster), time.monotonic()
            check(client.pipeline([query.split()]))
            added = max(new - old for new, old in zip(peaks(cluster), before, strict=True))
            print_row(query, f"{added} more", f"{time.monotonic() - began:.2f}", verdict(added <= ADDED_MB_MAX))
            missed += added > ADDED_MB_MAX
    for name, lines in CHANGES.items():
        for words in (4, 100):
            with running(Cluster.ringfort(directory, options.nodes, ["--profile", "cache", "--maxmemory", f"{MAXMEMORY_MB}mb"], durability="none")) as cluster:
                fill(cluster, MAXMEMORY_MB * MB * max(options.nodes, 3) // 3 // (9 * words + 100), words, options.vocabulary)
                began = time.monotonic()
                for line in lines:
                    define(cluster, line)
                peak = max(peaks(cluster))
                holds = peak <= 1.5 * MAXMEMORY_MB + 32
                print_row(f"{name}, documents of {words} words", str(peak), f"{time.monotonic() - began:.2f}", verdict(holds))
                missed += not holds
    return missed
