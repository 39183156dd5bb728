"""The values and commands of `scripts/run complexity`.

The rows cover the commands on keys that COMMAND DOCS of Redis 8.8 describes as O(1) or O(log N), and some whose cost depends only on the
number of elements they name or return. Left out are commands that ringfort does not have, OBJECT FREQ, which needs an LFU policy, and
UNLINK of a collection, which would need a new value for each call. A number has no large form, so INCR runs in a database with many keys.

A row is a sequence of commands, separated by semicolons, that leaves the value as large as it was. A command that starts with `!` is always
sent alone, never in MULTI or a script. The placeholders are:

    {key}      the value                          {near}, {far}   unused keys in the same shard and in another one
    {index}    a random number below the size     {member}        the element with that number
    {size}     the number of elements             {last}          the element with the highest number
    {first}    the reply to the first command     {whole}         a string of `size` bytes
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

Command = Sequence[str | bytes | int]
ELEMENTS_PER_COMMAND = 1000
# The year 2100.
LATER_SECONDS = 4_102_444_800


def member(index: int) -> str:
    """Members sort as their numbers do, so ranges by score and by name agree."""
    return f"m{index:09}"


@dataclass(frozen=True)
class Value:
    name: str
    # The commands that create the value, from its key and size.
    fill: Callable[[str, int], Iterator[Command]]
    # A command whose reply the rows must not change.
    invariant: str
    rows: list[str]
    elements_max: int | None = None
    # The elements are keys, so each size needs its own database.
    is_database: bool = False


def batches(size: int) -> Iterator[range]:
    return (range(first, min(first + ELEMENTS_PER_COMMAND, size)) for first in range(0, size, ELEMENTS_PER_COMMAND))


def variadic(name: str, element: Callable[[int], Command]) -> Callable[[str, int], Iterator[Command]]:
    return lambda key, size: ([name, key, *(word for index in batch for word in element(index))] for batch in batches(size))


def string(key: str, size: int) -> Iterator[Command]:
    yield ["SET", key, b"x" * size]


def stream(key: str, size: int) -> Iterator[Command]:
    """Every entry is pending in the group `g`."""
    yield from (["XADD", key, f"{index}-1", "field", "v"] for index in range(size))
    yield ["XGROUP", "CREATE", key, "g", "$"]
    for batch in batches(size):
        yield ["XCLAIM", key, "g", "c", "0", *(f"{index}-1" for index in batch), "FORCE", "JUSTID"]


def consumers(key: str, size: int) -> Iterator[Command]:
    yield ["XGROUP", "CREATE", key, "g", "$", "MKSTREAM"]
    yield from (["XGROUP", "CREATECONSUMER", key, "g", member(index)] for index in range(size))


def database(key: str, size: int) -> Iterator[Command]:
    yield ["SET", key, 0]
    for batch in batches(size - 1):
        yield ["MSET", *(word for index in batch for word in (member(index), "v"))]


def vectors(key: str, size: int) -> Iterator[Command]:
    return (["VADD", key, "VALUES", 3, 1 + index % 17, index % 101 - 50, index % 59 - 29, member(index)] for index in range(size))


WATCH = "!WATCH {key}; TYPE {key}; !UNWATCH"
EXPIRE = "EXPIRE {key} 3600; PERSIST {key}"
# The value moves to other shards' logs. Only a single node can avoid copying it.
RENAME_ACROSS_SHARDS = "RENAME {key} {far}; RENAME {far} {key}"
# In a script, this logs the value.
MOVE = "MOVE {key} 1; !SELECT 1; MOVE {key} 0; !SELECT 0"

# The request or the reply contains the whole value, so these grow with it on Redis too.
WHOLE_STRING = [
    "GET {key}; GETEX {key} PERSIST",
    "SET {key} {whole}; SETEX {key} 3600 {whole}; PSETEX {key} 3600000 {whole}; GETSET {key} {whole}",
    "GETDEL {key}; SETNX {key} {whole}; DELEX {key}; SET {key} {whole}",
]
# A script that calls one of these first lists the keys of all shards.
WHOLE_DATABASE = ["DBSIZE", "RANDOMKEY", "SCAN 0"]

VALUES = [
    Value("string", string, "STRLEN {key}", [
        "STRLEN {key}",
        "GETRANGE {key} {index} {index}; SUBSTR {key} {index} {index}",
        "SETRANGE {key} {index} x",
        "SETNX {key} x; SET {key} x NX",
        WATCH, EXPIRE, *WHOLE_STRING,
    ]),
    # No command shortens a string in constant time, so this one grows by a byte per call.
    Value("growing string", string, "EXISTS {key}", ["APPEND {key} x"]),
    Value("bitmap", string, "STRLEN {key}", [
        "GETBIT {key} {index}",
        "SETBIT {key} {index} 1; SETBIT {key} {index} 0",
        "BITFIELD {key} INCRBY u8 #{index} 1; BITFIELD_RO {key} GET u8 #{index}",
    ]),
    Value("HyperLogLog", variadic("PFADD", lambda index: [member(index)]), "PFCOUNT {key}", ["PFADD {key} {member}", "PFCOUNT {key}"]),
    Value("list", variadic("RPUSH", lambda index: [member(index)]), "LLEN {key}", [
        "LLEN {key}",
        "LINDEX {key} 0; LINDEX {key} -1; LRANGE {key} 0 4",
        "LSET {key} 0 x; LSET {key} -1 x",
        "LPUSH {key} x; RPOP {key}",
        "RPUSH {key} x; LPOP {key}",
        "LPUSHX {key} x; BRPOP {key} 1; RPUSHX {key} x; BLPOP {key} 1",
        "LPUSH {key} x y; LMPOP 1 {key} RIGHT; BLMPOP 1 1 {key} LEFT",
        "RPUSH {key} x; LTRIM {key} 1 -1",
        "LMOVE {key} {near} RIGHT LEFT; RPOPLPUSH {near} {key}",
        "LMOVE {key} {far} RIGHT LEFT; RPOPLPUSH {far} {key}",
        "BLMOVE {key} {far} RIGHT LEFT 1; BRPOPLPUSH {far} {key} 1",
        WATCH,
    ]),
    Value("set", variadic("SADD", lambda index: [member(index)]), "SCARD {key}", [
        "SCARD {key}",
        "SISMEMBER {key} {member}; SMISMEMBER {key} {member} x",
        "SRANDMEMBER {key}",
        "SSCAN {key} 0",
        "SREM {key} {member}; SADD {key} {member}",
        "SPOP {key}; SADD {key} {first}",
        "SMOVE {key} {far} {member}; SMOVE {far} {key} {member}",
        WATCH,
    ]),
    Value("hash", variadic("HSET", lambda index: [member(index), 1]), "HLEN {key}", [
        "HLEN {key}",
        "HGET {key} {member}; HMGET {key} {member} x",
        "HEXISTS {key} {member}; HSTRLEN {key} {member}",
        "HRANDFIELD {key}",
        "HSCAN {key} 0",
        "HSET {key} {member} 2; HMSET {key} {member} 1",
        "HDEL {key} {member}; HSETNX {key} {member} 1",
        "HINCRBY {key} {member} 1; HINCRBYFLOAT {key} {member} -1",
        "HEXPIRE {key} 3600 FIELDS 1 {member}; HTTL {key} FIELDS 1 {member}; HPERSIST {key} FIELDS 1 {member}",
        "HGETDEL {key} FIELDS 1 {member}; HSETEX {key} EX 3600 FIELDS 1 {member} 1; HGETEX {key} PERSIST FIELDS 1 {member}",
        WATCH,
    ]),
    Value("zset", variadic("ZADD", lambda index: [index, member(index)]), "ZCARD {key}", [
        "ZCARD {key}",
        "ZSCORE {key} {member}; ZMSCORE {key} {member} x",
        "ZRANK {key} {member}; ZREVRANK {key} {member}",
        "ZCOUNT {key} {index} +inf",
        "ZLEXCOUNT {key} [{member} +",
        "ZRANDMEMBER {key}",
        "ZSCAN {key} 0",
        "ZRANGE {key} {index} {index}; ZREVRANGE {key} {index} {index}",
        "ZRANGEBYSCORE {key} {index} +inf LIMIT 0 1; ZREVRANGEBYSCORE {key} {index} -inf LIMIT 0 1",
        "ZRANGEBYLEX {key} [{member} + LIMIT 0 1; ZREVRANGEBYLEX {key} [{member} - LIMIT 0 1",
        "ZRANGESTORE {far} {key} {index} {index}; DEL {far}",
        "ZREM {key} {member}; ZADD {key} {index} {member}",
        "ZINCRBY {key} 5 {member}; ZINCRBY {key} -5 {member}",
        "ZADD {key} -1 x +inf y; ZPOPMIN {key}; ZPOPMAX {key}",
        "ZADD {key} -1 x +inf y; BZPOPMIN {key} 1; BZPOPMAX {key} 1",
        "ZADD {key} -1 x +inf y; ZMPOP 1 {key} MIN; BZMPOP 1 1 {key} MAX",
        "ZADD {key} -3 a -2 b -1 c; ZREMRANGEBYRANK {key} 0 0; ZREMRANGEBYSCORE {key} -inf -2; ZREMRANGEBYLEX {key} - [c",
        WATCH, EXPIRE,
        f"PEXPIRE {{key}} 3600000; EXPIREAT {{key}} {LATER_SECONDS}; PEXPIREAT {{key}} {LATER_SECONDS}001; PERSIST {{key}}",
        "TTL {key}; PTTL {key}; EXPIRETIME {key}; PEXPIRETIME {key}",
        "EXISTS {key}; TYPE {key}; TOUCH {key}",
        "OBJECT ENCODING {key}; OBJECT REFCOUNT {key}; !OBJECT IDLETIME {key}",
        MOVE,
        "RENAME {key} {near}; RENAMENX {near} {key}",
        RENAME_ACROSS_SHARDS,
    ]),
    Value("geo", variadic("GEOADD", lambda index: [f"{index % 1000 / 100}", f"{index // 1000 % 8000 / 100}", member(index)]), "ZCARD {key}", [
        "GEOPOS {key} {member}; GEOHASH {key} {member}; GEODIST {key} {member} {last}",
        "GEOADD {key} 5 5 x; ZREM {key} x",
    ]),
    Value("stream", stream, "XLEN {key}", [
        "XLEN {key}",
        "XRANGE {key} {index}-1 + COUNT 1; XREVRANGE {key} {index}-1 - COUNT 1",
        "XREAD COUNT 1 STREAMS {key} {index}-0",
        "XINFO STREAM {key}; XINFO GROUPS {key}; XINFO CONSUMERS {key} g",
        "XPENDING {key} g; XPENDING {key} g {index}-1 + 1",
        "XREADGROUP GROUP g c COUNT 1 STREAMS {key} {index}-0",
        "XCLAIM {key} g c 0 {index}-1",
        "XAUTOCLAIM {key} g c 0 {index}-1 COUNT 1",
        "XGROUP CREATE {key} h 0; XGROUP SETID {key} h {index}-1; XGROUP DESTROY {key} h",
        WATCH,
        "XADD {key} * field v; XREADGROUP GROUP g c COUNT 1 STREAMS {key} >; XACK {key} g {first}; XDEL {key} {first}",
        "XADD {key} * field v; XREADGROUP GROUP g c COUNT 1 STREAMS {key} >; XACKDEL {key} g IDS 1 {first}",
        "XADD {key} * field v; XDELEX {key} IDS 1 {first}; XSETID {key} {first}",
        # Last, because it removes the entries that the other rows name.
        "XADD {key} MAXLEN {size} * field v; XADD {key} * field v; XTRIM {key} MAXLEN {size}",
    ]),
    Value("consumer group", consumers, "XINFO GROUPS {key}", [
        "XGROUP CREATECONSUMER {key} g {member}x; XGROUP DELCONSUMER {key} g {member}x",
        "XREADGROUP GROUP g {member}x COUNT 1 STREAMS {key} >; XGROUP DELCONSUMER {key} g {member}x",
    ]),
    # Building the graph of a million vectors would take longer than the whole run.
    Value("vector set", vectors, "VCARD {key}", [
        "VCARD {key}; VDIM {key}; VINFO {key}; VRANDMEMBER {key}",
        "VISMEMBER {key} {member}; VEMB {key} {member}; VLINKS {key} {member}",
        "VSETATTR {key} {member} {{}}; VGETATTR {key} {member}",
        "VSIM {key} ELE {member} COUNT 1",
        "VADD {key} VALUES 3 1 2 {index} x; VREM {key} x",
    ], elements_max=5000),
    Value("database", database, "GET {key}", [
        "INCR {key}; DECR {key}; INCRBY {key} 3; DECRBY {key} 2; INCRBYFLOAT {key} -1",
        "SET {near} x; GET {near}; DEL {near}; SET {near} x EX 3600; UNLINK {near}",
        *WHOLE_DATABASE,
    ], is_database=True),
]
