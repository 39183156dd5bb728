"""What a client of each protocol says to get into each state. Knows nothing of sockets, or of where the client breaks off."""

import json
import random
import re
import struct
from collections.abc import Callable
from typing import NamedTuple

from resp import encode

from harness.workloads import memcached_binary as binary
from harness.workloads.rude import data
from harness.workloads.rude.data import Command
from harness.workloads.rude.nodes import Port


class Step(NamedTuple):
    request: bytes
    # Whether the bytes received so far are the whole reply. None if the reply may never come.
    is_answered: Callable[[bytearray], bool] | None
    # An estimate, within which the client picks the byte at which it stops reading.
    reply_bytes: int = 16


# The client is in the dialogue's state during the last step. The string is the hash tag of its keys.
Dialogue = Callable[[random.Random, str], list[Step]]


class State(NamedTuple):
    name: str
    dialogue: Dialogue
    # Relative frequency. States that cost the nodes milliseconds are rare.
    weight: float
    # Whether `timeout` closes a client that stays in this state.
    times_out: bool = True


class Case(NamedTuple):
    protocol: str
    port: Port
    state: State
    weight: float
    tag: str = ""
    opening: Step | None = None

    def steps(self, draw: random.Random) -> list[Step]:
        return [*([self.opening] if self.opening else []), *self.state.dialogue(draw, self.tag)]


def is_refusal(reply: bytearray) -> bool:
    """Whether a reply of any protocol begins with an error, such as LOADING or MOVED."""
    return reply.startswith((b"-", b"SERVER_ERROR", b"HTTP/1.1 4", b"HTTP/1.1 5"))


def until(request: bytes, end: bytes, reply_bytes: int = 16) -> Step:
    return Step(request, lambda reply: end in reply[-(1 << 17):], reply_bytes)


def ask(command: Command, end: bytes = b"\r\n", reply_bytes: int = 16) -> Step:
    return until(encode(command), end, reply_bytes)


def pipeline(*commands: Command, reply_bytes: int = 0) -> Step:
    return until(b"".join(map(encode, [*commands, ("PING", "the end")])), b"the end\r\n", reply_bytes + 16 * len(commands))


def unanswered(*commands: Command) -> Step:
    return Step(b"".join(map(encode, commands)), None)


def small_key(draw: random.Random, tag: str) -> str:
    return f"{tag}small:{draw.randrange(data.SMALL_KEYS)}"


def queue(draw: random.Random, tag: str) -> str:
    return f"{tag}queue:{draw.randrange(data.QUEUES)}"


def any_pair(draw: random.Random, tag: str) -> tuple[str, str]:
    return data.pair(tag, draw.randrange(data.PAIRS))


def any_command(draw: random.Random, tag: str) -> Command:
    key, (left, right), number = small_key(draw, tag), any_pair(draw, tag), draw.randrange(1 << 30)
    commands: list[Command] = [
        ("GET", key), ("GET", key), ("GET", key), ("SET", key, data.SMALL), ("MGET", left, right), ("EXISTS", left, right, key),
        ("MSET", left, number, right, number), ("INCR", f"{tag}counter"), ("PUBLISH", "rude", number), ("SPUBLISH", f"{tag}shard", number),
        ("SET", f"{tag}brief", number, "PX", 5), ("COPY", left, f"{tag}copy", "REPLACE"), ("DEL", f"{tag}copy", f"{tag}brief"), ("DBSIZE",),
    ]
    return draw.choice(commands)


def one_command(draw: random.Random, tag: str) -> list[Step]:
    # A connection takes the fast paths only once it has been answered.
    return [ask(("GET", small_key(draw, tag))), ask(("GET", small_key(draw, tag)) if draw.random() < 0.5 else any_command(draw, tag))]


def pipelined(draw: random.Random, tag: str) -> list[Step]:
    commands = [any_command(draw, tag) for _ in range(draw.choice((2, 5, 12, 40)))]
    if draw.random() < 0.2:
        changes: list[Command] = [("QUIT",), ("RESET",), ("CLIENT", "REPLY", "SKIP"), ("HELLO", 3), ("READONLY",), ("NOSUCHCOMMAND",)]
        commands.insert(draw.randrange(len(commands)), draw.choice(changes))
    return [ask(("GET", small_key(draw, tag))), pipeline(*commands)]


def transaction(draw: random.Random, tag: str) -> list[Step]:
    (left, right), number = any_pair(draw, tag), draw.randrange(1 << 30)
    queued: list[Command] = [("MULTI",), ("SET", left, number), ("GET", small_key(draw, tag)), ("SET", right, number)]
    watch = ask(("WATCH", left, small_key(draw, tag)) if draw.random() < 0.6 else ("GET", left))
    return [watch, pipeline(*queued, ("EXEC",))] if draw.random() < 0.5 else [watch, *map(ask, queued), ask(("EXEC",), reply_bytes=32)]


def blocking_command(draw: random.Random, tag: str) -> Command:
    first, second, seconds = queue(draw, tag), queue(draw, tag), draw.choice((0, 0, "0.002"))
    commands: list[Command] = [
        ("BLPOP", first, seconds), ("BRPOP", first, second, seconds), ("BLMOVE", first, second, "LEFT", "RIGHT", seconds),
        ("BLMPOP", seconds, 2, first, second, "LEFT"), ("BZPOPMIN", f"{tag}never", seconds), ("XREAD", "BLOCK", 0, "STREAMS", f"{tag}stream", "$"),
        ("XREADGROUP", "GROUP", "group", "reader", "BLOCK", 0, "NOACK", "STREAMS", f"{tag}stream", ">"), ("WAIT", 9, 0), ("WAITAOF", 0, 9, 0),
    ]
    return draw.choice(commands)


def blocked(draw: random.Random, tag: str) -> list[Step]:
    behind = [any_command(draw, tag) for _ in range(draw.choice((0, 0, 3)))]
    return [ask(("INCR", f"{tag}counter")), unanswered(blocking_command(draw, tag), *behind)]


def blocked_with_backlog(draw: random.Random, tag: str) -> list[Step]:
    # A node reads 1 MiB ahead. The rest must fit into its socket, or the client's FIN could not reach it.
    behind: list[Command] = [("SET", f"{tag}large", data.LARGE), *[("SET", f"{tag}medium", data.MEDIUM)] * 2]
    return [ask(("INCR", f"{tag}counter")), unanswered(blocking_command(draw, tag), *behind)]


def pushing(draw: random.Random, tag: str) -> list[Step]:
    key = queue(draw, tag)
    return [pipeline(("RPUSH", key, "job"), ("LTRIM", key, 0, 1), ("XADD", f"{tag}stream", "MAXLEN", 4, "*", "field", "value"))]


def subscribed(draw: random.Random, tag: str) -> list[Step]:
    subscriptions: list[Command] = [("SUBSCRIBE", "rude", f"own:{draw.random()}"), ("PSUBSCRIBE", "ru*", f"{draw.random()}*"), ("SSUBSCRIBE", f"{tag}shard")]
    further: list[Command] = [*subscriptions, ("UNSUBSCRIBE",), ("PING",)]
    return [ask(draw.choice(subscriptions), reply_bytes=60), Step(encode(draw.choice(further)), None, 100)]


def tracking(draw: random.Random, tag: str) -> list[Step]:
    modes: list[Command] = [(), ("NOLOOP",), ("OPTOUT",), ("BCAST",), ("BCAST", "PREFIX", f"{tag}small:"), ("BCAST", "PREFIX", str(draw.random()))]
    key = small_key(draw, tag)
    return [ask(("CLIENT", "TRACKING", "ON", *draw.choice(modes))), ask(("GET", key)), pipeline(("SET", key, data.SMALL), ("GET", key), reply_bytes=40)]


def monitoring(_draw: random.Random, _tag: str) -> list[Step]:
    return [ask(("MONITOR",)), Step(b"", None, 500)]


WRITE_PAIR = "redis.call('SET', KEYS[1], ARGV[1]) for i = 1, tonumber(ARGV[2]) do end return redis.call('SET', KEYS[2], ARGV[1])"
WRITE_UNDECLARED_PAIR = "redis.call('SET', KEYS[1], ARGV[1]) return redis.call('SET', ARGV[2], ARGV[1])"
SLOW_READ = "for i = 1, 1500000 do end return redis.call('GET', KEYS[1])"


def script(draw: random.Random, tag: str) -> list[Step]:
    (left, right), number = any_pair(draw, tag), draw.randrange(1 << 30)
    calls: list[Command] = [("EVAL", WRITE_PAIR, 2, left, right, number, draw.choice((0, 2000))), ("EVAL", WRITE_UNDECLARED_PAIR, 1, left, number, right)]
    unknown: list[Command] = [("EVALSHA", "0" * 40, 1, left), ("FCALL", "nothing", 1, left)]
    return [ask(("GET", left)), ask(draw.choice(calls if draw.random() < 0.9 else unknown))]


def slow_script(draw: random.Random, tag: str) -> list[Step]:
    (left, right), number = any_pair(draw, tag), draw.randrange(1 << 30)
    calls: list[Command] = [("EVAL", SLOW_READ, 1, left), ("EVAL", WRITE_PAIR, 2, left, right, number, 1_500_000)]
    return [ask(("GET", left)), ask(draw.choice(calls))]


def large_request(draw: random.Random, tag: str) -> list[Step]:
    key, value = ("medium", data.MEDIUM) if draw.random() < 0.9 else ("large", data.LARGE)
    return [ask(("GET", small_key(draw, tag))), ask(("SET", tag + key, value))]


def upload(draw: random.Random, tag: str) -> list[Step]:
    return [ask(("GET", small_key(draw, tag))), ask(("SET", f"{tag}upload", data.UPLOAD))]


def large_reply(draw: random.Random, tag: str) -> list[Step]:
    reads: list[tuple[list[Command], int]] = [
        ([("GET", f"{tag}large")], len(data.LARGE)), ([("GET", f"{tag}upload")] * 2, 2 * len(data.UPLOAD)),
        ([("GET", f"{tag}medium")] * 30, 30 * len(data.MEDIUM)), ([("MGET", f"{tag}large", f"{tag}medium")], len(data.LARGE)),
        ([("LRANGE", f"{tag}list", 0, -1)], 10 * data.LIST_ELEMENTS),
    ]
    commands, reply_bytes = draw.choice(reads)
    return [ask(("GET", small_key(draw, tag))), pipeline(*commands, reply_bytes=reply_bytes)]


def search_cursor(draw: random.Random, _tag: str) -> list[Step]:
    # A cursor outlives its connection, as in Redis, until it has been idle for MAXIDLE.
    order: Command = ("SORTBY", 1, "@number", "MAX", data.DOCUMENTS) if draw.random() < 0.5 else ()
    opening = ("FT.AGGREGATE", data.INDEX, "*", "LOAD", 1, "@number", *order, "WITHCURSOR", "COUNT", 5, "MAXIDLE", 500)
    return [ask(("FT.SEARCH", data.INDEX, "*", "LIMIT", 0, 0)), pipeline(opening, reply_bytes=150)]


def deferred(draw: random.Random, _tag: str) -> list[Step]:
    commands: list[Command] = [
        ("KEYS", "left:*"), ("SCAN", 0), ("RANDOMKEY",), ("INFO",), ("CLIENT", "LIST"), ("PUBSUB", "NUMSUB", "rude"), ("WAIT", 1, 1),
        ("SCRIPT", "LOAD", WRITE_PAIR), ("AUTH", "default", "any"), ("CLUSTER", "SLOTS"), ("SORT", "queue:0", "BY", "small:*", "GET", "left:*"),
    ]
    return [ask(("SELECT", 1)), ask(("FLUSHDB",))] if draw.random() < 0.1 else [pipeline(draw.choice(commands), reply_bytes=200)]


def has_snapshot(reply: bytearray) -> bool:
    header = re.search(rb"\$(\d+)\r\n", reply[:1000])
    return header is not None and len(reply) >= header.end() + int(header[1])


def full_sync(draw: random.Random, _tag: str) -> list[Step]:
    options: list[Command] = [("REPLCONF", "listening-port", 1), ("REPLCONF", "capa", "psync2"), ("REPLCONF", "rdb-only", 1)]
    requests: list[Command] = [("PSYNC", "?", -1), ("PSYNC", "0" * 40, 100), ("SYNC",)]
    return [ask(draw.choice(options)), Step(encode(draw.choice(requests)), has_snapshot, draw.choice((60, 2 * len(data.UPLOAD))))]


def replication_stream(draw: random.Random, _tag: str) -> list[Step]:
    # A snapshot without keys is ready at once, even on a busy machine.
    option = ("REPLCONF", "rdb-filter-only", "functions") if draw.random() < 0.8 else ("REPLCONF", "capa", "psync2")
    return [ask(option), Step(encode(("PSYNC", "?", -1)), has_snapshot), Step(encode(("REPLCONF", "ACK", 0)), None, 2000)]


def sentinel_query(draw: random.Random, _tag: str) -> list[Step]:
    queries: list[Command] = [("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"), ("SENTINEL", "MASTERS"), ("SENTINEL", "REPLICAS", "mymaster"), ("INFO",)]
    return [ask(("HELLO", draw.choice((2, 3))), b"modules", 150), Step(b"".join(map(encode, draw.choices(queries, k=draw.choice((1, 20))))), None, 400)]


def sentinel_subscribed(draw: random.Random, _tag: str) -> list[Step]:
    return [ask(("SUBSCRIBE", "+switch-master"), reply_bytes=40), unanswered(("PSUBSCRIBE", "*") if draw.random() < 0.5 else ("PING",))]


def text_set(key: str, value: bytes) -> bytes:
    return b"set %s 0 0 %d\r\n%s\r\n" % (key.encode(), len(value), value)


def text_pipeline(draw: random.Random, tag: str) -> list[Step]:
    key = small_key(draw, tag)
    many = " ".join(small_key(draw, tag) for _ in range(40))
    lines = [f"get {key}", f"gets {many}", f"mg {key} v c", f"gat 0 {key}", "incr counter 1", "delete brief noreply", "stats"]
    requests = draw.choices([text_set(key, data.SMALL), *(f"{line}\r\n".encode() for line in lines)], k=draw.choice((1, 1, 8)))
    return [until(f"get {key}\r\n".encode(), b"END\r\n", 40), until(b"".join(requests) + b"mn\r\n", b"MN\r\n", 50 * len(requests))]


def text_upload(_draw: random.Random, _tag: str) -> list[Step]:
    return [until(text_set("large", data.LARGE), b"\r\n")]


def text_large_reply(draw: random.Random, _tag: str) -> list[Step]:
    count = draw.choice((1, 6))
    return [until(b"get" + b" large" * count + b"\r\n", b"END\r\n", count * len(data.LARGE))]


def packets(*requests: binary.Packet, reply_bytes: int = 0) -> Step:
    last = binary.Packet(binary.NOOP, opaque=binary.LAST_OPAQUE)
    return until(b"".join(packet.encode() for packet in (*requests, last)), struct.pack(">IQ", binary.LAST_OPAQUE, 0), reply_bytes + 40 * len(requests))


def binary_pipeline(draw: random.Random, tag: str) -> list[Step]:
    key = small_key(draw, tag).encode()
    reads = [binary.Packet(opcode, key) for opcode in (binary.GET, binary.GETKQ)]
    writes = [binary.Packet(opcode, key, bytes(8), data.SMALL) for opcode in (binary.SET, binary.SETQ)]
    return [packets(reads[0]), packets(*draw.choices(reads + writes, k=draw.choice((1, 8))))]


def binary_upload(_draw: random.Random, _tag: str) -> list[Step]:
    return [packets(binary.Packet(binary.SET, b"large", bytes(8), data.LARGE))]


def binary_large_reply(draw: random.Random, _tag: str) -> list[Step]:
    count = draw.choice((1, 6))
    return [packets(*[binary.Packet(binary.GETK, b"large")] * count, reply_bytes=count * len(data.LARGE))]


def has_response(reply: bytearray) -> bool:
    head, is_whole, _ = reply[:2000].partition(b"\r\n\r\n")
    length = re.search(rb"content-length: (\d+)", head.lower())
    return bool(is_whole) and len(reply) >= len(head) + 4 + (int(length[1]) if length else 0)


def http(method: str, path: str, body: bytes = b"", reply_bytes: int = 150) -> Step:
    head = f"{method} {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    return Step(head.encode() + body, has_response, reply_bytes)


def http_request(draw: random.Random, tag: str) -> list[Step]:
    path = f"/v1/keys/{small_key(draw, tag)}"
    requests = [http("GET", f"{path}/value"), http("PUT", f"{path}/value", data.SMALL), http("GET", path), http("GET", "/readyz")]
    return draw.choices(requests, k=draw.choice((1, 2)))


def http_status(draw: random.Random, _tag: str) -> list[Step]:
    return [http("GET", draw.choice(("/metrics", "/v1/cluster", "/v1/keys", "/v1/cache", "/v1/shards")), reply_bytes=2000)]


def http_pipeline(draw: random.Random, tag: str) -> list[Step]:
    return [http("POST", "/v1/pipeline", json.dumps([any_command(draw, tag) for _ in range(8)], default=bytes.decode).encode(), 300)]


def http_transaction(draw: random.Random, tag: str) -> list[Step]:
    number = draw.randrange(1 << 30)
    return [http("POST", "/v1/multi-exec", json.dumps([("SET", key, number) for key in any_pair(draw, tag)]).encode())]


def http_script(draw: random.Random, tag: str) -> list[Step]:
    return [http("POST", "/v1/command", json.dumps(("EVAL", WRITE_PAIR, 2, *any_pair(draw, tag), draw.randrange(1 << 30), 2000)).encode())]


def http_upload(_draw: random.Random, _tag: str) -> list[Step]:
    return [http("PUT", "/v1/keys/upload/value", data.UPLOAD)]


def http_large_reply(draw: random.Random, _tag: str) -> list[Step]:
    key, value = draw.choice((("large", data.LARGE), ("upload", data.UPLOAD)))
    return [http("GET", f"/v1/keys/{key}/value", reply_bytes=len(value))]


RESP_STATES = [
    State("one command", one_command, 30), State("pipeline", pipelined, 12), State("MULTI", transaction, 10),
    State("blocked", blocked, 10, times_out=False), State("blocked with a backlog", blocked_with_backlog, 0.1, times_out=False),
    State("push", pushing, 3), State("subscribed", subscribed, 8, times_out=False), State("tracking", tracking, 6),
    State("MONITOR", monitoring, 0.05, times_out=False), State("script", script, 6), State("slow script", slow_script, 0.1),
    State("large request", large_request, 1), State("upload", upload, 0.05), State("large reply", large_reply, 0.6),
    State("search cursor", search_cursor, 1), State("server command", deferred, 2),
]
REPLICA_STATES = [State("full sync", full_sync, 3, times_out=False), State("stream", replication_stream, 0.3, times_out=False)]
SENTINEL_STATES = [State("pipeline", sentinel_query, 60), State("subscribed", sentinel_subscribed, 30, times_out=False)]
TEXT_STATES = [State("pipeline", text_pipeline, 90), State("upload", text_upload, 0.3), State("large reply", text_large_reply, 1)]
BINARY_STATES = [State("pipeline", binary_pipeline, 90), State("upload", binary_upload, 0.3), State("large reply", binary_large_reply, 1)]
HTTP_STATES = [
    State("one command", http_request, 50), State("pipeline", http_pipeline, 15), State("MULTI", http_transaction, 12), State("script", http_script, 10),
    State("upload", http_upload, 0.1), State("large reply", http_large_reply, 0.6), State("server command", http_status, 2),
]
HELLO_3 = ask(("HELLO", 3), b"modules", 150)


def cases(protocol: str, port: Port, states: list[State], weight: float, tag: str = "", opening: Step | None = None) -> list[Case]:
    return [Case(protocol, port, state, weight * state.weight, tag, opening) for state in states]


# A TLS handshake costs as much as ten other connections.
CLIENT_CASES = [
    *cases("RESP2", Port.PLAIN, RESP_STATES, 30),
    *cases("RESP3", Port.PLAIN, RESP_STATES, 16, opening=HELLO_3),
    *cases("TLS", Port.TLS, RESP_STATES, 2),
    *cases("Unix socket", Port.UNIX, RESP_STATES, 14),
    *cases("cluster port", Port.CLUSTER, RESP_STATES, 12, data.TAGS[1]),
    *cases("cluster port, TLS", Port.TLS_CLUSTER, RESP_STATES[:4], 0.5, data.TAGS[1]),
    *cases("Sentinel", Port.SENTINEL, SENTINEL_STATES, 5),
    *cases("Sentinel, TLS", Port.TLS_SENTINEL, SENTINEL_STATES, 0.3),
    *cases("memcached text", Port.MEMCACHED, TEXT_STATES, 7),
    *cases("memcached binary", Port.MEMCACHED, BINARY_STATES, 5),
    *cases("memcached, TLS", Port.TLS_MEMCACHED, TEXT_STATES, 0.5),
    *cases("HTTP", Port.HTTP, HTTP_STATES, 7),
    *cases("HTTPS", Port.TLS_HTTP, HTTP_STATES, 0.5),
]
REPLICA_CASES = [*cases("PSYNC", Port.PLAIN, REPLICA_STATES, 3), *cases("PSYNC, TLS", Port.TLS, REPLICA_STATES, 1)]
CASES = CLIENT_CASES + REPLICA_CASES
