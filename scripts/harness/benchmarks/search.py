"""Recall and CPU time of FT.SEARCH on one node: KNN beside hnswlib, with a filter and after eviction, and selective queries by size.

The vectors are embeddings of WordNet's definitions (Princeton University; Debian's wordnet-base) by all-MiniLM-L6-v2, in Xenova's quantized ONNX
form from Hugging Face. Computing them takes a few minutes, once. ringfort's CPU time includes the network, and hnswlib's is that of the calls
in this process, at the smallest ef that reaches ringfort's recall.

Writes to keys that no index covers are measured with and without an index in their database.

Needs Python's venv, a C++ compiler and the package registries.
"""

import argparse
import importlib
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from resp import Client

from harness import tools
from harness.benchmarks.complexity import check
from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.waiting import wait_until

SHORT_DEFAULTS = {"vectors": 10_000, "documents": 100_000}
LIBRARIES = ("numpy==2.4.6", "hnswlib==0.8.0", "onnxruntime==1.32.0", "tokenizers==0.22.1", "huggingface_hub==1.32.0")
MODEL, DIMENSIONS = "Xenova/all-MiniLM-L6-v2", 384
WORDNET = Path("/usr/share/wordnet")
QUERIES, NEAREST, TAGS, REPLACEMENTS, BATCH, ROUNDS = 1000, 10, 100, 5, 500, 5
RECALL_MIN, KNN_RATIO_MAX, SIZE_RATIO_MAX, WRITE_RATIO_MAX = 0.95, 1.5, 2.0, 1.02

Command = Sequence[str | bytes | int]
# What was measured, its figure, and whether it meets its target.
Row = tuple[str, str, bool]


def embeddings() -> Any:
    """Unit vectors, in a fixed random order."""
    numpy, kept = importlib.import_module("numpy"), tools.TARGET / "search/embeddings.npy"
    if kept.exists():
        return numpy.load(kept)
    if not WORDNET.exists():
        raise Failed("WordNet is missing. On Debian: apt-get install wordnet-base")
    lines = (line for path in WORDNET.glob("data.*") for line in path.read_text(encoding="latin-1").splitlines() if " | " in line)
    download = importlib.import_module("huggingface_hub").hf_hub_download
    tokenizer = importlib.import_module("tokenizers").Tokenizer.from_file(download(MODEL, "tokenizer.json"))
    model = importlib.import_module("onnxruntime").InferenceSession(download(MODEL, "onnx/model_quantized.onnx"))
    by_length: dict[int, list[list[int]]] = {}
    for text in sorted({line.split(" | ")[1].split(";")[0].strip() for line in lines}):
        ids = [token for token in tokenizer.encode(text).ids if token]
        by_length.setdefault(len(ids), []).append(ids)
    batches = (numpy.array(texts[first:first + 64]) for texts in by_length.values() for first in range(0, len(texts), 64))
    inputs = ({"input_ids": ids, "attention_mask": numpy.ones_like(ids), "token_type_ids": numpy.zeros_like(ids)} for ids in batches)
    vectors = numpy.concatenate([model.run(None, batch)[0].mean(axis=1) for batch in inputs])
    vectors = numpy.random.default_rng(1).permutation(vectors / numpy.linalg.norm(vectors, axis=1, keepdims=True))
    numpy.save(kept, vectors)
    return vectors


def load(client: Client, numbers: range, command: Callable[[int], Command]) -> None:
    for first in range(0, len(numbers), BATCH):
        check(client.pipeline([command(number) for number in numbers[first:first + BATCH]]))


def info(client: Client, name: str) -> Any:
    reply = client.call("FT.INFO", "idx")
    return reply[reply.index(name.encode()) + 1]


def wait_until_built(client: Client) -> None:
    wait_until("the index is built", lambda: info(client, "indexing") == 0, 1800)


def microseconds(node: Cluster, client: Client, commands: Sequence[Command]) -> float:
    """Per command, with one in flight."""
    before = node.cpu_seconds()
    for command in commands:
        client.call(*command)
    return float(node.cpu_seconds() - before) / len(commands) * 1e6


def recall(found: Sequence[Sequence[int]], numbers: Any, vectors: Any, queries: Any) -> float:
    """`numbers` are those of the keys, and `vectors` their vectors."""
    nearest = [numbers[(-(vectors @ query)).argpartition(NEAREST)[:NEAREST]] for query in queries]
    return sum(len(set(ours) & set(true)) for ours, true in zip(found, nearest, strict=True)) / (NEAREST * len(queries))


def knn(node: Cluster, client: Client, count: int) -> Iterator[Row]:
    sys.path += map(str, tools.pip_install("search/venv", *LIBRARIES).parent.glob("lib/*/site-packages"))
    numpy, everything = importlib.import_module("numpy"), embeddings()
    queries, pool = everything[:QUERIES], everything[QUERIES:]

    def store(number: int) -> Command:
        return "HSET", f"v:{number}", "tag", number % TAGS, "v", pool[number % len(pool)].tobytes()

    def commands(condition: str) -> list[Command]:
        return [("FT.SEARCH", "idx", f"{condition}=>[KNN {NEAREST} @v $v]", "PARAMS", 2, "v", query.tobytes(), "NOCONTENT", "DIALECT", 2) for query in queries]

    def own_recall(condition: str, numbers: Any) -> float:
        found = [[int(key[2:]) for key in client.call(*command)[1:]] for command in commands(condition)]
        return recall(found, numbers, pool[numbers % len(pool)], queries)

    client.call("FT.CREATE", "idx", "PREFIX", 1, "v:", "SCHEMA", "tag", "TAG", "v", "VECTOR", "HNSW", 6, "TYPE", "FLOAT32", "DIM", DIMENSIONS,
                "DISTANCE_METRIC", "COSINE")
    load(client, range(count), store)
    numbers, peer = numpy.arange(count), importlib.import_module("hnswlib").Index("cosine", DIMENSIONS)
    peer.init_index(count, M=16, ef_construction=200)
    peer.add_items(pool[:count])
    peer.set_num_threads(1)
    wait_until_built(client)
    reached = own_recall("*", numbers)
    yield "recall", f"{reached:.3f}", reached >= RECALL_MIN
    for ef in range(NEAREST, 1000, 4):
        peer.set_ef(ef)
        if recall(peer.knn_query(queries, NEAREST)[0], numbers, pool[:count], queries) >= reached:
            break

    def peer_microseconds() -> float:
        before = time.thread_time()
        for query in queries:
            peer.knn_query(query, NEAREST)
        return (time.thread_time() - before) / QUERIES * 1e6

    own, other = map(statistics.median, zip(*((microseconds(node, client, commands("*")), peer_microseconds()) for _ in range(ROUNDS)), strict=True))
    yield f"KNN, against hnswlib with ef {ef}", f"{own:.0f} / {other:.0f} µs = {own / other:.2f}", own <= KNN_RATIO_MAX * other
    reached = own_recall("@tag:{7}", numbers[numbers % TAGS == 7])
    yield "recall with a filter of 1 %", f"{reached:.3f}", reached >= RECALL_MIN

    client.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru", "maxmemory", memory_counted(client))
    for first in range(count, (REPLACEMENTS + 1) * count, count // 20):
        load(client, range(first, first + count // 20), store)
        wait_until_built(client)
    client.call("CONFIG", "SET", "maxmemory", 0)
    wait_until_built(client)
    numbers = numpy.array([int(key[2:]) for key in client.call("KEYS", "v:*")])
    reached = own_recall("*", numbers)
    yield f"recall after {REPLACEMENTS} replacements by eviction ({len(numbers)} keys)", f"{reached:.3f}", reached >= RECALL_MIN


def memory_counted(client: Client) -> int:
    """What counts against `maxmemory`."""
    lines = client.call("INFO", "memory").decode().split()
    return next(int(line.split(":")[1]) for line in lines if line.startswith("used_memory_dataset:"))


def selective(node: Cluster, client: Client, count: int) -> Iterator[Row]:
    """Each query matches ten documents, whatever their number."""
    forms: dict[str, Callable[[int], str]] = {
        "tag": lambda at: f"@tag:{{{at}}}",
        "numeric": lambda at: f"@n:[{at * 10} {at * 10 + 9}]",
        "tag with a wide range": lambda at: f"@tag:{{{at}}} @n:[0 +inf]",
    }
    client.call("FT.CREATE", "idx", "PREFIX", 1, "d:", "SCHEMA", "tag", "TAG", "n", "NUMERIC")
    figures, draw = [], random.Random(1)

    def median_microseconds(form: Callable[[int], str], documents: int) -> float:
        rounds = ([("FT.SEARCH", "idx", form(draw.randrange(documents // 10))) for _ in range(4000)] for _ in range(ROUNDS))
        return statistics.median(microseconds(node, client, commands) for commands in rounds)

    for numbers in (range(10_000), range(10_000, count)):
        load(client, numbers, lambda number: ("HSET", f"d:{number}", "tag", number // 10, "n", number))
        wait_until_built(client)
        figures.append({name: median_microseconds(form, numbers.stop) for name, form in forms.items()})
    for name in forms:
        small, large = (figure[name] for figure in figures)
        yield f"{name}, {count} documents against 10000", f"{large:.0f} / {small:.0f} µs = {large / small:.2f}", large <= SIZE_RATIO_MAX * small


def writes(node: Cluster, client: Client, _count: int) -> Iterator[Row]:
    def seconds(has_index: bool) -> float:
        if has_index:
            client.call("FT.CREATE", "idx", "PREFIX", 1, "doc:", "SCHEMA", "n", "NUMERIC")
            wait_until_built(client)
        before = node.cpu_seconds()
        load(client, range(200_000), lambda number: ("HSET", f"other:{number % 50_000}", "n", number))
        spent = float(node.cpu_seconds() - before)
        if has_index:
            client.call("FT.DROPINDEX", "idx")
        return spent

    ratio = statistics.median(seconds(True) / seconds(False) for _ in range(15))
    yield "HSET beside an index, against no index", f"{ratio:.3f}", ratio <= WRITE_RATIO_MAX


PARTS = {"knn": knn, "selective": selective, "writes": writes}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--vectors", type=positive(int), default=100_000, help="at most 110000 (default 100000)")
    parser.add_argument("--documents", type=positive(int), default=1_000_000, help="for the selective queries (default 1000000)")
    parser.add_argument("--only", choices=PARTS, help="run one part")


def run(options: argparse.Namespace, directory: str) -> int:
    print_head("search", "figure", "")
    missed = 0
    for name in [options.only] if options.only else PARTS:
        with running(Cluster.ringfort(directory, 1, durability="none")) as node, Client(node.port, timeout=120) as client:
            for what, figure, holds in PARTS[name](node, client, options.vectors if name == "knn" else options.documents):
                print_row(what, figure, verdict(holds))
                missed += not holds
    return missed
