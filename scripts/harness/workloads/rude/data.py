"""The keys that rude clients use, and what a well-behaved client may find in them."""

import random
from collections.abc import Iterator

from resp import ReplyError

from harness.errors import Failed
from harness.workloads.rude.nodes import Connected

Command = tuple[str | bytes | int, ...]

# Clients of the cluster port put all their keys into one slot.
TAGS = ("", "{tag}")
QUEUES = 4
PAIRS = 4
SMALL_KEYS = 32
DOCUMENTS = 60
INDEX = "documents"
LIST_ELEMENTS = 5000


def noise(length: int) -> bytes:
    """Cannot be compressed, and holds no line end."""
    return random.Random(length).randbytes(length).replace(b"\r", b"r")


SMALL = b"small value"
MEDIUM = noise(40_000)
# Fits into one memcached item.
LARGE = noise(1_000_000)
# A cluster replicates a value of more than 4 MiB in parts.
UPLOAD = noise(4_500_000)


def pair(tag: str, number: int) -> tuple[str, str]:
    """Two keys that are only ever written together, with the same value."""
    return f"{tag}left:{number}", f"{tag}right:{number}"


def constants() -> Iterator[tuple[str, bytes]]:
    """Whoever writes one of these keys writes this value, so any other is a torn write."""
    for tag in TAGS:
        yield from ((f"{tag}small:{number}", SMALL) for number in range(SMALL_KEYS))
        yield from ((f"{tag}medium", MEDIUM), (f"{tag}large", LARGE), (f"{tag}upload", UPLOAD))


def store(client: Connected) -> None:
    """Writes every key, which also shows that none is locked."""
    commands: list[Command] = [("SET", key, value) for key, value in constants()]
    for tag in TAGS:
        commands += [("MSET", left, 0, right, 0) for left, right in (pair(tag, number) for number in range(PAIRS))]
        commands += [("DEL", f"{tag}list"), ("RPUSH", f"{tag}list", *range(LIST_ELEMENTS))]
        commands += [("DEL", f"{tag}stream"), ("XGROUP", "CREATE", f"{tag}stream", "group", "$", "MKSTREAM")]
    commands += [("HSET", f"document:{number}", "number", number) for number in range(DOCUMENTS)]
    if INDEX.encode() not in client.call("FT._LIST"):
        commands.append(("FT.CREATE", INDEX, "PREFIX", 1, "document:", "SCHEMA", "number", "NUMERIC", "SORTABLE"))
    for reply in client.pipeline(commands):
        if isinstance(reply, ReplyError):
            raise reply


def check_values(client: Connected, may_evict: bool) -> None:
    for key, value in constants():
        if (found := client.call("GET", key)) != value and not (may_evict and found is None):
            raise Failed(f"{key} should hold {len(value)} bytes, but holds {found and len(found)}: {found!r:.100}")
    for tag in TAGS:
        for number in range(PAIRS):
            check_pair(client.call("MGET", *pair(tag, number)), may_evict)


def check_pair(values: list[bytes | None], may_evict: bool) -> None:
    if not (may_evict if None in values else values[0] == values[1]):
        raise Failed(f"half of a transaction is visible: {values}")
