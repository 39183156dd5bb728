"""Compares ringfort's responses in memcached's binary protocol with memcached's, byte for byte."""

import random
import socket
import struct
from typing import NamedTuple

HEADER = struct.Struct(">BBHBBHIIQ")
GET, SET, ADD, REPLACE, DELETE, INCREMENT, DECREMENT, QUIT, FLUSH, GETQ, NOOP, VERSION, GETK, GETKQ, APPEND, PREPEND = range(16)
STAT, SETQ, ADDQ, REPLACEQ, DELETEQ, INCREMENTQ, DECREMENTQ, QUITQ, FLUSHQ, APPENDQ, PREPENDQ = range(0x10, 0x1B)
TOUCH, GAT, GATQ, SASL_LIST, SASL_AUTH, SASL_STEP, GATK, GATKQ = 0x1C, 0x1D, 0x1E, 0x20, 0x21, 0x22, 0x23, 0x24
AUTH_ERROR, AUTH_CONTINUE = 0x20, 0x21
LAST_OPAQUE = 0xFFFFFFFF
COUNTERS = ["cmd_get", "cmd_flush", "cmd_touch", "get_hits", "get_misses", "touch_hits", "touch_misses", "delete_hits", "delete_misses"]
COUNTERS += ["incr_misses", "decr_misses"]


class Packet(NamedTuple):
    opcode: int
    key: bytes = b""
    extras: bytes = b""
    value: bytes = b""
    cas: int = 0
    opaque: int = 0
    status: int = 0

    def encode(self) -> bytes:
        body = self.extras + self.key + self.value
        return HEADER.pack(0x80, self.opcode, len(self.key), len(self.extras), 0, 0, len(body), self.opaque, self.cas) + body


class Connection:
    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.file = self.socket.makefile("rb")

    def send(self, data: bytes) -> list[Packet]:
        """Returns the responses up to that of a final NOOP, or up to the end of the connection."""
        self.socket.sendall(data + Packet(NOOP, opaque=LAST_OPAQUE).encode())
        responses: list[Packet] = []
        while header := self.file.read(HEADER.size):
            magic, opcode, key_bytes, extras_bytes, data_type, status, body_bytes, opaque, cas = HEADER.unpack(header)
            assert (magic, data_type) == (0x81, 0), header
            extras, key, value = (self.file.read(count) for count in (extras_bytes, key_bytes, body_bytes - extras_bytes - key_bytes))
            if (opaque, status) == (LAST_OPAQUE, 0):
                return responses
            responses.append(Packet(opcode, key, extras, value, cas, opaque, status))
        return [*responses, CLOSED]

    def ask(self, *requests: Packet) -> list[Packet]:
        return self.send(b"".join(request.encode() for request in requests))

    def stats(self, group: bytes = b"") -> dict[str, str]:
        *fields, end = self.ask(Packet(STAT, group))
        assert end == Packet(STAT), end
        return {field.key.decode(): field.value.decode() for field in fields}


CLOSED = Packet(-1)


def random_request(draw: random.Random) -> Packet:
    """Counters keep their number of digits, because memcached pads a number that gets shorter."""
    text, counter = b"a key\r\n%d" % draw.randrange(12), b"n%d" % draw.randrange(6)
    key = draw.choice([text, counter])
    # Never, in an hour, and in 2096.
    expiration = struct.pack(">I", draw.choice([0, 3600, 4_000_000_000]))
    value = b"x" + draw.randbytes(draw.choice([0, 10, 5000]))
    flags = struct.pack(">I", draw.choice([0, 1, 0xFFFFFFFF]))
    count = struct.pack(">QQ", draw.randrange(100), 15 * 10**18) + draw.choice([expiration, b"\xff" * 4])
    choices = [
        Packet(draw.choice([GET, GETQ, GETK, GETKQ]), key),
        Packet(draw.choice([TOUCH, GAT, GATQ, GATK, GATKQ]), key, expiration),
        Packet(draw.choice([SET, SETQ, ADD, ADDQ, REPLACE, REPLACEQ]), text, flags + expiration, value),
        Packet(draw.choice([APPEND, APPENDQ, PREPEND, PREPENDQ]), text, value=value),
        Packet(draw.choice([INCREMENT, INCREMENTQ, DECREMENT, DECREMENTQ]), draw.choice([counter, counter, b"not a number"]), count),
        Packet(draw.choice([DELETE, DELETEQ]), key),
        Packet(draw.choice([NOOP, VERSION, 0x1B, 0xFE])),
        Packet(draw.choice([FLUSH, FLUSHQ]), extras=draw.choice([b"", bytes(4)])),
    ]
    return draw.choices(choices, [30, 15, 25, 10, 10, 10, 3, 1])[0]._replace(opaque=draw.randrange(LAST_OPAQUE))


def comparable(responses: list[Packet]) -> list[Packet]:
    """The servers choose their CAS tokens, and memcached may be a later 1.6."""
    return [it._replace(cas=min(it.cas, 1), value=it.value[:4] if it.opcode == VERSION else it.value) for it in responses]


def play(port: int, seed: int, batches: int) -> list[object]:
    """Everything that the server answers to one seed's requests."""
    draw, connection = random.Random(seed), Connection(port)
    seen: list[object] = [*connection.ask(Packet(FLUSH), Packet(STAT, b"reset"), Packet(STAT, b"unknown"))]
    for _ in range(batches):
        pipeline = [random_request(draw) for _ in range(40)]
        seen += comparable(connection.ask(Packet(SET, b"not a number", bytes(8), b"text"), *without_creation(pipeline)))
        for request in without_creation([random_request(draw) for _ in range(10)]):
            if request.key:
                cas = connection.ask(Packet(GET, request.key))[0].cas or 1
                responses = connection.ask(request._replace(cas=cas + draw.choice([0, 0, 1 << 40])), Packet(GET, request.key))
                # Whether the token has changed, and whether the response had the new one.
                seen += [*comparable(responses), (responses[-1].cas == cas, responses[0].cas == responses[-1].cas)]
    stats = connection.stats()
    seen.append({name: stats[name] for name in COUNTERS})
    large = bytes(2 << 20)
    for opcode in (ADD, APPEND, SETQ):
        request = Packet(opcode, b"k", b"" if opcode == APPEND else bytes(8), large)
        seen += comparable(connection.ask(Packet(SET, b"k", bytes(8), large[:900_000]), request, Packet(GET, b"k")))
    closing = [Packet(QUIT), Packet(QUITQ), Packet(GET), Packet(GET, b"k" * 251), Packet(SET, b"k"), Packet(NOOP, b"k"), Packet(TOUCH, b"k")]
    short_body = HEADER.pack(0x80, GET, 1, 0, 0, 0, 0, 7, 0) + b"k"
    for data in [*(request.encode() for request in closing), short_body]:
        seen += Connection(port).send(data)
    return seen


def without_creation(requests: list[Packet]) -> list[Packet]:
    """The key `not a number` must not become a counter."""
    return [it._replace(extras=it.extras[:16] + b"\xff" * 4) if it.key == b"not a number" else it for it in requests]


def compare(port: int, memcached_port: int, seed: int, batches: int) -> int:
    """Returns the number of responses compared."""
    found, expected = play(port, seed, batches), play(memcached_port, seed, batches)
    for number, (one, other) in enumerate(zip(found, expected, strict=False)):
        assert one == other, f"seed {seed}, response {number}: ringfort {str(one)[:400]}, memcached {str(other)[:400]}"
    assert len(found) == len(expected), f"seed {seed}: {len(found)} responses, and {len(expected)} from memcached"
    return len(found)


def check_sasl(port: int) -> None:
    """The node has the password `secret`, and the user `reader on >pw ~a* +get`."""

    def statuses(*requests: Packet) -> list[int]:
        return [-1 if it == CLOSED else it.status for it in Connection(port).ask(*requests)]

    def login(message: bytes, opcode: int = SASL_AUTH) -> Packet:
        return Packet(opcode, b"PLAIN", value=message)

    store = Packet(SET, b"a", bytes(8), b"1")
    assert statuses(Packet(VERSION), Packet(SASL_LIST), store, store) == [0, 0, AUTH_ERROR, -1]
    assert statuses(login(b"\0default\0wrong"), store) == [AUTH_ERROR, AUTH_ERROR, -1]
    assert statuses(login(b""), login(b"\0default\0secret", SASL_STEP), store) == [AUTH_CONTINUE, 0, 0]
    requests = [Packet(GET, b"a"), Packet(GET, b"b"), Packet(GETKQ, b"b"), store._replace(opcode=SETQ), Packet(STAT)]
    assert statuses(login(b"\0reader\0pw"), *requests) == [0, 0, AUTH_ERROR, AUTH_ERROR, AUTH_ERROR]
