"""Random writes of every kind that an application may send."""

import random

from harness.workloads import import_data

Words = list[str]
KEYS = 300
# The longest TTL of keys and fields that expire during a run.
SHORT_MS = 1500


def change_field(draw: random.Random) -> list[Words]:
    """A field that is about to end, and stays."""
    key = f"t:k{draw.randrange(KEYS)}"
    return [["HSET", key, "session", "x"], ["HPEXPIRE", key, str(draw.randrange(10, SHORT_MS)), "FIELDS", "1", "session"],
            ["HPEXPIREAT", key, import_data.LATER_MS, "FIELDS", "1", "session"]]


def produce(draw: random.Random) -> list[Words]:
    """An entry that its producer may have sent before."""
    return [["XADD", f"x:k{draw.randrange(KEYS)}", "IDMP", "ann", str(draw.randrange(20)), "*", "f", "v"]]


def change(draw: random.Random) -> list[Words]:
    """Some write, of any kind that a program may make."""
    key, other, number = f"k{draw.randrange(KEYS)}", f"k{draw.randrange(KEYS)}", str(draw.randrange(1000))
    kinds: list[list[Words]] = [
        [["SET", f"s:{key}", number]], [["SET", f"s:{key}", number, "PX", str(draw.randrange(1, SHORT_MS))]], [["INCR", f"n:{key}"]] * 3,
        [["SET", f"s:{key}", number, "PX", "20"], ["PERSIST", f"s:{key}"]], [["PEXPIREAT", f"n:{key}", import_data.LATER_MS]],
        [["RPUSH", f"l:{key}", number, "x"]], [["LPOP", f"l:{key}"]], [["LMOVE", f"l:{key}", f"l:{other}", "LEFT", "RIGHT"]],
        [["HINCRBY", f"h:{key}", f"f{number}", "1"]], [["HDEL", f"h:{key}", f"f{number}"]], [["ZINCRBY", f"z:{key}", "1", number]],
        [["ZPOPMIN", f"z:{key}"]], [["SADD", f"m:{key}", number]], [["SPOP", f"m:{key}"]], [["APPEND", f"a:{key}", "x"]],
        [["XADD", f"x:{key}", "MAXLEN", "20", "*", "f", number]], [["DEL", f"s:{key}", f"l:{other}"]], [["COPY", f"s:{key}", f"c:{other}", "REPLACE"]],
        [["MULTI"], ["INCR", f"n:{key}"], ["INCRBY", f"n:{other}", "-1"], ["EXEC"]], [["PFADD", f"p:{key}", number]],
        [["EVAL", "redis.call('INCR', KEYS[1]) return redis.call('RPUSH', KEYS[2], ARGV[1])", "2", f"n:{key}", f"l:{other}", number]],
        [["SELECT", "3"], ["INCR", key], ["SELECT", "0"]], [["SUNIONSTORE", f"m:{other}", f"m:{key}", f"m:{other}"]], [["PUBLISH", "news", number]],
    ]
    return draw.choice(kinds)
