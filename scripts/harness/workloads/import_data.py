"""The data that a server holds before an import, and how everything is read back for comparison."""

import struct
import time
from collections.abc import Sequence

from resp import Client, ReplyError

from harness.errors import Failed

Words = list[str | bytes]
# Type, value and deadline, by database and key.
Contents = dict[tuple[int, bytes], object]

# Far ahead, so that it does not pass while the script runs.
LATER_MS = "4102444800000"


# What a cluster answers while somebody else takes the lead.
PASSING = ("CLUSTERDOWN", "TRYAGAIN", "BUSY ", "UNKNOWN")
PATIENCE_SECONDS = 30


def ask(client: Client, words: Words) -> object:
    """A reply, or an error that does not pass by itself."""
    until = time.monotonic() + PATIENCE_SECONDS
    while True:
        reply: object = client.pipeline([words])[0]
        if not isinstance(reply, ReplyError) or not str(reply).startswith(PASSING) or time.monotonic() > until:
            return reply
        time.sleep(0.1)


def unknown(client: Client, words: Sequence[str | bytes]) -> bool:
    """Sends a command; true where the server does not know it."""
    reply = client.pipeline([words])[0]
    if isinstance(reply, ReplyError):
        if any(text in str(reply) for text in ("unknown command", "ERR syntax", "Invalid stream ID")):
            return True
        raise reply
    return False


def sized(prefix: str, small: int, large: int) -> list[tuple[str, int]]:
    """A key that stays packed, and one that does not."""
    return [(f"{prefix}:small", small), (f"{prefix}:large", large)]


def fill(client: Client) -> None:
    """A key of each type in each encoding, with and without a deadline, in two databases."""
    words: list[Words] = [["FLUSHALL"], ["SELECT", "0"]]
    for name, value in (("text", "hello"), ("number", "12345"), ("negative", "-7"), ("long number", "99999999999"), ("empty", ""),
                        ("repeated", "abc" * 1000), ("binary", b"\x00\xff\r\n" * 50), ("1000", "a name that is a number")):
        words += [["SET", f"string:{name}", value], ["SET", name, value]]
    words += [["SET", "due later", "x", "PXAT", LATER_MS], ["SET", "due at once", "x", "PX", "1"]]
    for key, count in sized("list", 5, 2000):
        words.append(["RPUSH", key, *[f"element {number}" for number in range(count)], "-3", "x" * 9000 if count > 5 else "x"])
    for key, count in sized("numbers", 5, 2000):
        words.append(["SADD", key, *[str(number * 70_000) for number in range(count)]])
    for key, count in sized("set", 5, 2000):
        words.append(["SADD", key, "-3", *[f"member {number}" for number in range(count)]])
    for key, count in sized("hash", 5, 2000):
        words.append(["HSET", key, *[text for number in range(count) for text in (f"field {number}", str(number))]])
    for key, count in sized("sorted", 5, 2000):
        words.append(["ZADD", key, "-inf", "lowest", "inf", "highest", *[text for number in range(count) for text in (str(number / 7), f"m{number}")]])
    words += [["PFADD", "visitors", *map(str, range(500))], ["GEOADD", "places", "13.4", "52.5", "Berlin"], ["SETBIT", "bits", "900", "1"]]
    for number in range(300):
        words.append(["XADD", "stream", f"{number + 1}-1", "name", f"n{number % 7}", "value", "v" * (number % 50)])
    words += [["XDEL", "stream", "7-1", "300-1"], ["XGROUP", "CREATE", "stream", "readers", "0"], ["XGROUP", "CREATE", "stream", "late", "$"],
              ["XREADGROUP", "GROUP", "readers", "ann", "COUNT", "20", "STREAMS", "stream", ">"],
              ["XREADGROUP", "GROUP", "readers", "bob", "COUNT", "5", "STREAMS", "stream", ">"],
              ["XACK", "stream", "readers", "1-1", "2-1"], ["XGROUP", "CREATE", "no entries", "g", "$", "MKSTREAM"]]
    words += [["FUNCTION", "LOAD", "REPLACE", "#!lua name=mine\nredis.register_function('answer', function() return 42 end)"]]
    words += [["SELECT", "5"], ["SET", "elsewhere", "x"], ["PEXPIREAT", "elsewhere", LATER_MS], ["SELECT", "0"]]
    for reply in client.pipeline(words):
        if isinstance(reply, ReplyError):
            raise reply
    # Of newer servers alone.
    for key, count in sized("timed", 5, 600):
        client.call("HSET", key, *[text for number in range(count) for text in (f"field {number}", str(number))])
        if unknown(client, ["HPEXPIREAT", key, LATER_MS, "FIELDS", "2", "field 1", "field 3"]):
            client.call("DEL", key)
    # An entry by the id that its producer gives it, which comes twice, and entries that their consumer gives back.
    for command in (["XADD", "produced", "IDMP", "ann", "1", "*", "a", "b"], ["XADD", "produced", "IDMP", "ann", "1", "*", "a", "b"],
                    ["XNACK", "stream", "readers", "FAIL", "IDS", "2", "3-1", "5-1"]):
        unknown(client, command)
    for command in (["ARRING", "array", "4", "a", "7", "2.5", "x" * 100, "-0.0"], ["ARSET", "array", str(2**64 - 2), "last"]):
        unknown(client, command)
    for kind in ("NOQUANT", "Q8", "BIN"):
        for element in range(20):
            vector = struct.pack("<4f", element, 1, -2, 0.5)
            if unknown(client, ["VADD", f"vectors:{kind}", "FP32", vector, f"e{element}", kind, "SETATTR", '{"a":1}']):
                break


def change(client: Client) -> None:
    """What an append-only file holds behind its base: also keys that were due, had they not been prolonged."""
    words: list[Words] = [
        ["SET", "session", "x", "PX", "300"], ["RPUSH", "list:small", "later"], ["DEL", "set:small"], ["MULTI"], ["INCR", "counter"],
        ["SET", "moved on", "x"], ["EXEC"], ["EVAL", "return redis.call('incrby', KEYS[1], 5)", "1", "counter"], ["PEXPIREAT", "session", LATER_MS],
        ["XADD", "stream", "9999-1", "a", "b"], ["SELECT", "5"], ["SET", "later", "x"], ["SELECT", "0"], ["SET", "soon due", "x", "PX", "50"],
    ]
    for reply in client.pipeline(words):
        if isinstance(reply, ReplyError):
            raise reply
    for words_of_newer in (["XADD", "produced", "IDMP", "ann", "1", "*", "a", "b"], ["XADD", "produced", "IDMP", "ann", "2", "*", "a", "b"],
                           ["XADD", "produced", "IDMPAUTO", "bob", "MAXLEN", "100", "*", "a", "b"], ["XCFGSET", "produced", "IDMP-DURATION", "50"],
                           ["XNACK", "stream", "readers", "FATAL", "IDS", "1", "4-1"], ["ARINSERT", "array", "later"]):
        unknown(client, words_of_newer)


def whole(client: Client, key: bytes, kind: bytes) -> object:
    """All that a key holds, in an order that does not depend on its encoding."""
    def look(*words: str | bytes) -> object:
        return ask(client, list(words))

    def sorted_pairs(reply: object) -> object:
        return sorted(zip(reply[::2], reply[1::2], strict=True)) if isinstance(reply, list) else reply

    if kind == b"string":
        return look("GET", key)
    if kind == b"list":
        return look("LRANGE", key, "0", "-1")
    if kind == b"set":
        members = look("SMEMBERS", key)
        return sorted(members) if isinstance(members, list) else members
    if kind == b"zset":
        pairs = look("ZRANGE", key, "0", "-1", "WITHSCORES")
        # Each version writes the same number with other digits.
        return [(member, float(score)) for member, score in zip(pairs[::2], pairs[1::2], strict=True)] if isinstance(pairs, list) else pairs
    if kind == b"hash":
        fields = look("HGETALL", key)
        names = sorted(fields[::2]) if isinstance(fields, list) else []
        deadlines = look("HPEXPIRETIME", key, "FIELDS", str(len(names)), *names)
        known = deadlines if isinstance(deadlines, list) else [-1] * len(names)
        return sorted_pairs(fields), known
    if kind == b"stream":
        about = look("XINFO", "STREAM", key)
        told = dict(zip(about[::2], about[1::2], strict=True)) if isinstance(about, list) else {}
        # How many nodes its tree has is each server's own.
        kept = {name: told.get(name) for name in (b"length", b"last-generated-id", b"max-deleted-entry-id", b"entries-added", b"groups")}
        pending = [look("XPENDING", key, group, "-", "+", "1000") for group in ("readers", "late", "g")]
        owners = [[entry[:2] + entry[3:] for entry in list_] if isinstance(list_, list) else None for list_ in pending]
        return look("XRANGE", key, "-", "+"), kept, owners
    if kind == b"array":
        return look("ARSCAN", key, "0", str(2**64 - 2)), look("ARNEXT", key)
    if kind == b"vectorset":
        elements = [f"e{number}" for number in range(20)]
        return [[look("VEMB", key, element), look("VGETATTR", key, element)] for element in elements], look("VCARD", key)
    raise ValueError(f"{key!r} is a {kind!r}")


def contents(client: Client, databases: int = 16) -> Contents:
    """Everything that a server holds."""
    found: Contents = {}
    for database in range(databases):
        ask(client, ["SELECT", str(database)])
        keys = ask(client, ["KEYS", "*"])
        for key in keys if isinstance(keys, list) else []:
            kind = ask(client, ["TYPE", key])
            if isinstance(kind, bytes) and kind != b"none":
                found[database, key] = (kind, whole(client, key, kind), ask(client, ["PEXPIRETIME", key]))
    ask(client, ["SELECT", "0"])
    libraries = ask(client, ["FUNCTION", "LIST"])
    found[-1, b"libraries"] = sorted(library[1] for library in libraries) if isinstance(libraries, list) else libraries
    return found


def require_equal(what: str, wanted: Contents, got: Contents) -> int:
    """Returns the number of keys. If some differ, prints the first few around their first difference, and raises `Failed`."""
    different = [place for place in {*wanted, *got} if wanted.get(place) != got.get(place)]
    for place in sorted(different)[:8]:
        one, other = repr(wanted.get(place)), repr(got.get(place))
        common = next((at for at, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), min(len(one), len(other)))
        at = max(0, common - 100)
        print(f"  {place}, from byte {at}\n    wanted {one[at:at + 300]}\n    got    {other[at:at + 300]}")
    if different:
        raise Failed(f"{what}: {len(different)} of {len(wanted)} keys differ")
    return len(wanted)
