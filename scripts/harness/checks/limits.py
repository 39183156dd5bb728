"""Requests past the limits of docs/limits.md are refused quickly. Neither they nor large replies take a node past its memory bound.

Three nodes run with `maxmemory`, and each request goes to one of them. Afterwards the nodes restart, because a logged request runs again then.
`abuse` tries the limits of connections and disks, and the simulator those between nodes.
"""

import argparse
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from harness.cluster import Cluster, balanced, peak_resident_bytes, process_of, running
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_until
from resp import Client, encode

MB = 1 << 20
MAXMEMORY_MB = 128
# The bound of docs/sizing.md.
PEAK_BYTES_MAX = (MAXMEMORY_MB * 3 // 2 + 32) * MB
SECONDS_MAX = 5.0
# A reply of this many megabytes does not fit into a node.
REPEATS = 250

Command = Sequence[str | bytes | int]
# A name, the commands or raw bytes to send, and a part of the last reply.
Trial = tuple[str, bytes | Sequence[Command], str]

REPEATING_WRITE: Command = ["HGETEX", "hash", "PERSIST", "FIELDS", 1500, *["field"] * 1500]


def requests() -> Iterator[Trial]:
    yield "one argument", b"*2\r\n$3\r\nGET\r\n$2000000000\r\n", "invalid bulk length"
    yield "arguments per request", b"*1048577\r\n", "invalid multibulk length"
    yield "inline command", b"x" * 70_000, "too big inline request"
    yield "watched keys", [["WATCH", *(f"w{number}" for number in range(100_001))]], "too many watched keys"


def patterns() -> Iterator[Trial]:
    pattern = "*" + "a" * MB + "b"
    commands: list[Command] = [
        ["KEYS"], ["SCAN", 0, "MATCH"], ["HSCAN", "hash", 0, "MATCH"], ["SSCAN", "k", 0, "MATCH"], ["ZSCAN", "k", 0, "MATCH"],
        ["ARGREP", "k", "-", "+", "GLOB"], ["PSUBSCRIBE"], ["PUBSUB", "CHANNELS"], ["PUBSUB", "SHARDCHANNELS"], ["CONFIG", "GET"],
        ["COMMAND", "LIST", "FILTERBY", "PATTERN"], ["FUNCTION", "LIST", "LIBRARYNAME"], ["EVAL", "return redis.call('KEYS', ARGV[1])", 0],
    ]
    for command in commands:
        yield f"pattern of {command[0]!r}", [[*command, pattern]], "pattern is too long"
    yield "pattern in a transaction", [["MULTI"], ["KEYS", pattern], ["EXEC"]], "EXECABORT"
    yield "longest pattern", [["KEYS", "*" * (16 << 10)]], "hash"


def scripts() -> Iterator[Trial]:
    source = "local x = {" + "1," * (4 * MB) + "}"
    yield "source of EVAL", [["EVAL", source, 0]], "script is too long"
    yield "source of SCRIPT LOAD", [["SCRIPT", "LOAD", source]], "script is too long"
    yield "source of loadstring", [["EVAL", "return loadstring(string.rep('x = 1 ', 1e6))", 0]], "script is too long"
    yield "longest source", [["EVAL", "return 7 --" + "x" * (4 * MB - 11), 0]], "7"
    yield "library", [["FUNCTION", "LOAD", "#!lua name=large\n" + source]], "bytes"
    yield "instructions", [["EVAL", "redis.call('SET', KEYS[1], 1) return string.rep('x', 1e12)", 1, "k"]], "writes were undone"


def replies() -> Iterator[Trial]:
    refusal = "reply would be larger"
    yield "reply of a write", [REPEATING_WRITE], refusal
    yield "reply of a write in a transaction", [["MULTI"], *[["INCR", f"count{number}"] for number in range(20)], REPEATING_WRITE, ["EXEC"]], refusal


def repeated_values() -> Iterator[Trial]:
    """Short requests whose handlers meet one value hundreds of times."""
    refusal, value = "reply would be larger", "x" * (MB - 1000)
    yield "documentation", [["COMMAND", "DOCS", *["config"] * 200_000]], refusal
    name: Command = ["CLIENT", "SETNAME", "n" * MB]
    yield "commands without keys in a transaction", [name, ["MULTI"], *[["CLIENT", "GETNAME"]] * REPEATS, ["EXEC"]], refusal
    yield "list", [["RPUSH", "names", *["page"] * REPEATS]], str(REPEATS)
    yield "SORT with GET", [["SORT", "names", "BY", "nosort", "GET", "*"]], refusal
    yield "SORT with STORE", [["SORT", "names", "BY", "nosort", "GET", "*", "STORE", "sorted"]], "result would be larger"
    yield "SORT with BY", [["SORT", "names", "BY", "*", "ALPHA"]], "page"
    yield "patterns of SORT", [["SORT", "names", "GET", value + "*"]], "key patterns"
    yield "stream", [["XADD", "stream", "1-1", "field", value], ["XGROUP", "CREATE", "stream", "group", 0]], "OK"
    streams: Command = ["STREAMS", *["stream"] * REPEATS, *[0] * REPEATS]
    read: Command = ["XREADGROUP", "GROUP", "group", "consumer"]
    yield "XREAD", [["XREAD", *streams]], refusal
    yield "XREADGROUP", [[*read, "STREAMS", "stream", ">"], [*read, *streams]], refusal
    yield "document", [["JSON.SET", "json", "$", f'["{value}"]']], "OK"
    yield "JSON.GET", [["JSON.GET", "json", f"$[{','.join('0' * REPEATS)}]"]], refusal
    yield "LCS", [["MSET", "{lcs}1", "ab" * 5500, "{lcs}2", "ba" * 5500], ["LCS", "{lcs}1", "{lcs}2"]], "abab"


def large_reads() -> Iterator[tuple[str, Sequence[Command]]]:
    """Each returns a value of 1 MB `REPEATS` times."""
    pages = [f"page{number % 20}" for number in range(REPEATS)]
    yield "MGET of one value", [["MGET", *["page"] * REPEATS]]
    yield "MGET of many groups", [["MGET", *pages]]
    yield "HMGET", [["HMGET", "hash", *["field"] * REPEATS]]
    yield "HRANDFIELD", [["HRANDFIELD", "hash", -REPEATS, "WITHVALUES"]]
    yield "transaction", [["MULTI"], ["INCR", "{page}count"], *[["GET", "page"]] * REPEATS, ["EXEC"]]
    yield "transaction between groups", [["MULTI"], ["INCR", "count"], *[["GET", page] for page in pages], ["EXEC"]]


def searches() -> Iterator[Trial]:
    yield "index", [["FT.CREATE", "index", "PREFIX", 1, "document:", "SCHEMA", "text", "TEXT"]], "OK"
    yield "query", [["FT.SEARCH", "index", "word " * MB]], "at most 1 MiB"
    yield "nested query", [["FT.SEARCH", "index", "(" * 100_000 + "word" + ")" * 100_000]], "deep"
    yield "wildcard", [["FT.SEARCH", "index", "w'" + "*a" * 100_000 + "'", "DIALECT", 2]], "bytes"
    yield "nested JSON", [["JSON.SET", "json", "$", "[" * MB]], "limit"


def users() -> Iterator[Trial]:
    yield "user name", [["ACL", "SETUSER", "u" * 257]], "bytes"
    yield "rules", [["ACL", "SETUSER", "large", "~" + "k" * 2 * MB]], "ERR"


def texts_in(reply: Any) -> set[str]:
    """The start of each distinct part of a reply."""
    if isinstance(reply, list):
        return set().union(*map(texts_in, reply))
    return {str(reply[:200] if isinstance(reply, bytes) else reply)}


def last_reply(client: Client, sent: bytes | Sequence[Command]) -> str:
    client.send_raw(sent if isinstance(sent, bytes) else b"".join(map(encode, sent)))
    for _ in range(0 if isinstance(sent, bytes) else len(sent) - 1):
        client.read()
    return " ".join(sorted(texts_in(client.read())))


def check_memory(group: Cluster, after: str) -> None:
    for node in group.members:
        if not node.running():
            raise Failed(f"{node.name} has exited after {after}")
        if (peak := peak_resident_bytes(process_of(node).pid)) > PEAK_BYTES_MAX:
            raise Failed(f"{node.name} has taken {peak // MB} MB after {after}")


def try_limit(group: Cluster, number: int, trial: Trial) -> None:
    name, sent, expected = trial
    began = time.monotonic()
    with group.members[number % len(group.members)].client() as client:
        reply = last_reply(client, sent)
    seconds = time.monotonic() - began
    if expected not in reply or seconds > SECONDS_MAX:
        raise Failed(f"{name}: expected {expected!r} within {SECONDS_MAX} s, but got {reply[:300]!r} after {seconds:.1f} s")
    check_memory(group, name)


def check_followers(group: Cluster) -> None:
    """Only the leader builds a large reply, also if the write is forwarded. The peaks must still be low."""
    def peaks() -> list[int]:
        return [peak_resident_bytes(process_of(node).pid) for node in group.members]

    before = peaks()
    for number in range(len(group.members)):
        try_limit(group, number, ("forwarded write", [REPEATING_WRITE], "reply would be larger"))
    growths = sorted((now - then) // MB for now, then in zip(peaks(), before, strict=True))
    if growths[-2] > 24:
        raise Failed(f"more than one node has built the reply of a write: they have grown by {growths} MB")


def read_in_parts(group: Cluster, number: int, name: str, commands: Sequence[Command]) -> None:
    with group.members[number % len(group.members)].client() as client:
        client.send_raw(b"".join(map(encode, commands)))
        reply = [client.read() for _ in commands][-1]
    if not isinstance(reply, list) or reply.count(b"x" * MB) != REPEATS:
        raise Failed(f"{name}: expected {REPEATS} values, but got {texts_in(reply)}")
    check_memory(group, name)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", type=int, choices=[3, 5], default=3, help="(default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    kinds: list[Callable[[], Iterator[Trial]]] = [requests, patterns, scripts, replies, searches, users]
    flags = ["--maxmemory", f"{MAXMEMORY_MB}mb", "--maxmemory-policy", "allkeys-lru"]
    with running(balanced(directory, options.nodes, flags)) as group:
        first, value = group.members[0], "x" * MB
        group.call(first, "SET", "page", value)
        group.call(first, "HSET", "hash", "field", value)
        check_followers(group)
        repeating = list(repeated_values())
        for number, trial in enumerate(repeating):
            try_limit(group, number, trial)
            # The bound is for one request, and free pages may be kept for ten seconds.
            for node in group.members:
                group.call(node, "MEMORY", "PURGE")
        for number in range(20):
            group.call(first, "SET", f"page{number}", value)
        trials = [trial for kind in kinds for trial in kind()]
        for number, trial in enumerate(trials):
            try_limit(group, number, trial)
        for number, (name, commands) in enumerate(large_reads()):
            read_in_parts(group, number, name, commands)
        for node in group.members:
            node.kill()
        for node in group.members:
            node.spawn()
        for node in group.members:
            wait_until("the node serves", partial(group.call, node, "STRLEN", "page"), 60, retry_on=UNAVAILABLE)
        check_memory(group, "a restart")
    print(f"limits: {len(repeating) + len(trials)} requests ended within {SECONDS_MAX:.0f} s each, and no node took more than {PEAK_BYTES_MAX // MB} MB")
