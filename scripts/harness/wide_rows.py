"""The rows of `scripts/run wide_cost`: their data, and their requests through each interface."""

import base64
import contextlib
import functools
import hashlib
import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from resp import Client, encode

from harness import busy_clients
from harness.benchmarks.complexity import check
from harness.busy_clients import Load


@dataclass(frozen=True)
class Size:
    name: str
    keys: int
    elements: int
    value_bytes: int
    # The number of different requests of a row.
    pool: int


@dataclass(frozen=True)
class Ports:
    """Of all servers that take clients. A system without HTTP gets the same command in Redis' protocol."""

    resp: Sequence[int]
    tls: Sequence[int]
    memcached: Sequence[int]
    http: Sequence[int] = ()


MakeLoad = Callable[[contextlib.ExitStack, Ports], Load]


@dataclass(frozen=True)
class Row:
    name: str
    make_load: MakeLoad
    spans_groups: bool = False


SMALL, LARGE = Size("small", 2000, 10, 100, 600), Size("large", 200, 1000, 20_000, 100)
S, L, BOTH = [SMALL], [LARGE], [SMALL, LARGE]
SCRIPTS = {
    "LIMITER": "local n = redis.call('INCR', KEYS[1]) if n == 1 then redis.call('EXPIRE', KEYS[1], 600) end return n",
    "READER": "return redis.call('GET', KEYS[1])",
    "TWO": "redis.call('INCR', KEYS[1]) return redis.call('SET', KEYS[2], ARGV[1])",
    "SUM": "local s = 0 for _, v in ipairs(redis.call('LRANGE', KEYS[1], 0, -1)) do s = s + #v end return s",
    "JSON": "return #cjson.encode(cjson.decode(cjson.encode(redis.call('HGETALL', KEYS[1]))))",
}
# In a template, @x is a random key of the kind x, and =x has the same number throughout the request. #n is a random number, V a value, and
# NOISE a value that does not compress. Semicolons separate the commands of a pipeline.
COMMANDS = [
    ("GET", BOTH, "GET @s"),
    ("SET", BOTH, "SET @w V"),
    ("SET of noise", L, "SET @noise NOISE"),
    ("GETEX", BOTH, "GETEX @s EX 9000"),
    ("GETRANGE", L, "GETRANGE @s 5000 5099"),
    ("SETRANGE", L, "SETRANGE @e 50 #n"),
    ("BITCOUNT", L, "BITCOUNT @s"),
    ("INCR", S, "INCR @n"),
    ("EXPIRE", S, "EXPIRE @s 9#n"),
    ("TTL", S, "TTL @s"),
    ("lock and unlock", S, "SET =lock 1 NX PX 5000; DEL =lock"),
    ("MGET of ten", BOTH, "MGET" + " @s" * 10),
    ("MGET of a hundred", S, "MGET" + " @s" * 100),
    ("MSET of ten", BOTH, "MSET" + " @w V" * 10),
    ("EXISTS of three", S, "EXISTS @s @s @s"),
    ("COPY", BOTH, "COPY @h @copy REPLACE"),
    ("HGET", S, "HGET @h m5"),
    ("HSET", BOTH, "HSET @h m5 #n"),
    ("HGETALL", BOTH, "HGETALL @h"),
    ("HSCAN", L, "HSCAN @h 0 COUNT 100"),
    ("LRANGE", BOTH, "LRANGE @l 0 -1"),
    ("LPUSH and RPOP", BOTH, "LPUSH =l #n; RPOP =l"),
    ("LPOS", L, "LPOS @l m900"),
    ("LMOVE between lists", S, "LMOVE @q @q LEFT RIGHT"),
    ("SADD and SREM", S, "SADD =t x; SREM =t x"),
    ("SMEMBERS", BOTH, "SMEMBERS @t"),
    ("SRANDMEMBER", L, "SRANDMEMBER @t 10"),
    ("SINTER", BOTH, "SINTER @t @t"),
    ("SUNIONSTORE", BOTH, "SUNIONSTORE @union @t @t"),
    ("ZINCRBY", BOTH, "ZINCRBY @z 7 m5"),
    ("ZRANK", L, "ZRANK @z m7"),
    ("ZRANGE", BOTH, "ZRANGE @z 0 -1 WITHSCORES"),
    ("ZRANGEBYSCORE", L, "ZRANGEBYSCORE @z 300 +inf LIMIT 0 20"),
    ("ZUNIONSTORE", BOTH, "ZUNIONSTORE @zunion 2 @z @z"),
    ("SORT", BOTH, "SORT @l ALPHA LIMIT 0 10"),
    ("XADD", BOTH, "XADD @log MAXLEN ~ 20 * body V"),
    ("XRANGE", BOTH, "XRANGE @x - + COUNT 100"),
    ("PFADD of a known element", S, "PFADD @p #n"),
    ("PFCOUNT of two", BOTH, "PFCOUNT @p @p"),
    ("GEOSEARCH", L, "GEOSEARCH @g FROMLONLAT 10.5 50.5 BYRADIUS 10 km ASC"),
    ("SCAN", S, "SCAN 0 MATCH small:s:* COUNT 100"),
    ("SCAN for few keys", S, "SCAN 0 MATCH nothing:* COUNT 1000"),
    ("DBSIZE", S, "DBSIZE"),
    ("RANDOMKEY", S, "RANDOMKEY"),
    ("PING", S, "PING"),
    ("INFO", S, "INFO"),
    ("MULTI on one key", S, "MULTI; INCR =n; EXPIRE =n 900; EXEC"),
    ("MULTI on three keys", S, "MULTI; SET @w V; INCR @n; HSET @h m5 #n; EXEC"),
    ("EVAL of a rate limiter", S, "EVAL LIMITER 1 @n"),
    ("EVALSHA of a rate limiter", S, "EVALSHA LIMITER 1 @n"),
    ("EVALSHA that reads", BOTH, "EVALSHA READER 1 @s"),
    ("EVAL on two keys", S, "EVAL TWO 2 @n @w V"),
    ("EVALSHA with a loop", L, "EVALSHA SUM 1 @l"),
    ("EVALSHA with cjson", S, "EVALSHA JSON 1 @h"),
    ("pipeline of 16 SETs", S, ";".join(["SET @w V"] * 16)),
    ("pipeline of 16 GETs", S, ";".join(["GET @s"] * 16)),
    ("pipeline of 8 SETs and 8 GETs", S, ";".join(["SET @s V", "GET @s"] * 8)),
]


class Rows:
    def __init__(self, seed: int) -> None:
        self.draw = draw = random.Random(seed)
        words = ["".join(draw.choices("etaoinshrdlucmfw", k=draw.randint(2, 9))) for _ in range(2000)]
        items = (f'<li class="item"><a href="/p/{draw.randrange(10**5)}">{" ".join(draw.choices(words, k=4))}</a></li>' for _ in range(60_000))
        self.page, self.noise = "".join(items).encode(), base64.b64encode(draw.randbytes(3_000_000))

    def value(self, length: int, compresses: bool = True) -> bytes:
        """Each value is different, because a repeated one compresses about a quarter faster."""
        source = self.page if compresses else self.noise
        at = self.draw.randrange(len(source) - length)
        return source[at : at + length]

    def fill(self, client: Client) -> None:
        check(client.pipeline([*(("SCRIPT", "LOAD", script) for script in SCRIPTS.values()), ("ACL", "SETUSER", "app", "on", ">secret", "~*", "+@all")]))
        for size in BOTH:
            for first in range(0, size.keys, 10):
                check(client.pipeline([command for number in range(first, first + 10) for command in self._keys(size, number)]))

    def _keys(self, size: Size, number: int) -> Iterator[Sequence[str | bytes | int]]:
        def key(kind: str) -> str:
            return f"{size.name}:{kind}:{number}"

        members, value = [f"m{index}" for index in range(size.elements)], self.value(size.value_bytes)
        yield "MSET", key("s"), value, key("e"), value
        yield "RPUSH", key("l"), *members
        yield "SADD", key("t"), *members
        yield "HSET", key("h"), *(word for member in members for word in (member, f"value of {member}"))
        yield "PFADD", key("p"), *(f"{number}{member}" for member in members)
        yield "ZADD", key("z"), *(word for index, member in enumerate(members) for word in (f"{index}.5", member))
        yield from (("XADD", key("x"), "*", "user", member, "event", "click") for member in members[:100])
        if size is SMALL:
            yield "RPUSH", key("q"), *range(200)
        else:
            places = ((str(10 + index % 32 / 32), str(50 + index // 32 / 32), member) for index, member in enumerate(members))
            yield "GEOADD", key("g"), *(word for place in places for word in place)

    def __iter__(self) -> Iterator[Row]:
        for name, sizes, template in COMMANDS:
            for size in sizes:
                yield Row(f"{name}, {size.name}", self._resp(template, size), template.count("@") > 1 or name in ("DBSIZE", "RANDOMKEY"))
        for size, subscribers in (SMALL, 1), (SMALL, 50), (LARGE, 10):
            yield Row(f"PUBLISH to {subscribers}, {size.name}", self._resp(f"PUBLISH {busy_clients.CHANNEL} V", size, subscribers=subscribers))
        for size in BOTH:
            yield Row(f"TLS GET, {size.name}", self._resp("GET @s", size, tls=True))
            yield Row(f"TLS SET, {size.name}", self._resp("SET @w V", size, tls=True))
            yield from (Row(f"REST {method}, {size.name}", self._rest(method, size)) for method in ("GET", "PUT"))
        for kind, length, compresses in ("100 bytes", 100, True), ("100 KB of noise", 100_000, False), ("100 KB of text", 100_000, True):
            yield Row(f"memcached set, {kind}", self._memcached(length, compresses, 0))
            yield Row(f"memcached get, {kind}", self._memcached(length, compresses, 1))
        yield Row("memcached get of twenty, 100 bytes", self._memcached(100, True, 20), spans_groups=True)
        visit = [encode(("AUTH", "app", "secret")), encode(("GET", "small:s:1"))]
        yield Row("connect, AUTH, GET, close", lambda _, ports: busy_clients.visitors(ports.resp, visit, tls=False))
        yield Row("TLS connect, AUTH, GET, close", lambda _, ports: busy_clients.visitors(ports.tls, visit, tls=True))

    def _request(self, template: str, size: Size) -> bytes:
        same = self.draw.randrange(size.keys)

        def filled(word: str, command: str) -> str | bytes:
            if word[0] in "@=":
                return f"{size.name}:{word[1:]}:{same if word[0] == '=' else self.draw.randrange(size.keys)}"
            if word in SCRIPTS:
                return SCRIPTS[word] if command == "EVAL" else hashlib.sha1(SCRIPTS[word].encode(), usedforsecurity=False).hexdigest()
            if word in ("V", "NOISE"):
                return self.value(size.value_bytes, compresses=word == "V")
            return word.replace("#n", str(self.draw.randrange(1000, 10**6)))

        return b"".join(encode([filled(word, words[0]) for word in words]) for words in map(str.split, template.split(";")))

    def _resp(self, template: str, size: Size, tls: bool = False, subscribers: int = 0) -> MakeLoad:
        # Both systems get the same requests.
        pool = functools.cache(lambda: [self._request(template, size) for _ in range(size.pool)])
        is_whole = busy_clients.resp_is_whole(template.count(";") + 1)
        return lambda stack, ports: busy_clients.persistent(stack, ports.tls if tls else ports.resp, pool(), is_whole, tls, subscribers)

    def _rest(self, method: str, size: Size) -> MakeLoad:
        length, kind, template = (size.value_bytes, "w", "SET @w V") if method == "PUT" else (0, "s", "GET @s")
        head = f"{method} /v1/keys/{size.name}%3A{kind}%3A{{}}/value HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {length}\r\n\r\n"
        pool, by_resp = [head.format(number).encode() + self.value(length) for number in range(200)], self._resp(template, size)
        return lambda stack, ports: busy_clients.persistent(stack, ports.http, pool, busy_clients.http_is_whole) if ports.http else by_resp(stack, ports)

    def _memcached(self, length: int, compresses: bool, keys_per_get: int) -> MakeLoad:
        """Sets if `keys_per_get` is 0."""
        keys = [f"item:{length}:{compresses}:{number}".encode() for number in range(200)]
        sets = [b"set %s 0 0 %d\r\n%s\r\n" % (key, length, self.value(length, compresses)) for key in keys]
        gets = [b"get %s\r\n" % b" ".join(keys[(first + 17 * step) % len(keys)] for step in range(keys_per_get)) for first in range(len(keys))]

        def make_load(stack: contextlib.ExitStack, ports: Ports) -> Load:
            with busy_clients.connect(ports.memcached[0]) as connection:
                for request in sets:
                    connection.sendall(request)
                    busy_clients.memcached_is_whole(connection.recv(100))
            return busy_clients.persistent(stack, ports.memcached, gets if keys_per_get else sets, busy_clients.memcached_is_whole)

        return make_load
