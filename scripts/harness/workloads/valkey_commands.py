"""Commands in Valkey's dialect: random ones for a comparison of replies, and a call of each of its write commands."""

from random import Random

from harness.workloads.import_data import LATER_MS
from harness.workloads.newer_commands import Family, Geo, Words


class Polygons(Geo):
    """BYPOLYGON, with small and large polygons, also such whose edges cross."""

    def search(self) -> Words:
        count = self.chance.choice([3, 3, 4, 5, 8])
        vertices = [word for _ in range(count) for word in (f"{12.5 + self.chance.random() * 4:.4f}", f"{36.5 + self.chance.random() * 3:.4f}")]
        if self.chance.random() < 0.3:
            vertices = [word for _ in range(count) for word in (f"{self.chance.uniform(-40, 40):.3f}", f"{self.chance.uniform(-10, 60):.3f}")]
        area = ["BYPOLYGON", str(count) if self.chance.random() < 0.95 else self.one("2", "-1", "x", "99"), *vertices]
        if self.chance.random() < 0.2:
            return ["GEOSEARCHSTORE", "stored{geo}", self.key(), *area, self.one("ASC", "DESC")]
        return ["GEOSEARCH", self.key(), *area, *self.options()]

    def command(self) -> Words:
        return self.chance.choice([self.add, self.search])()


class Options:
    """The other commands and options on data that only Valkey has."""

    keys = ("hash", "sorted", "text")

    def __init__(self, chance: Random) -> None:
        self.chance = chance

    def whole(self, key: str) -> Words:
        fields = [f"f{number}" for number in range(4)]
        return {"hash": ["HPEXPIRETIME", key, "FIELDS", "4", *fields], "sorted": ["ZRANGE", key, "0", "-1"], "text": ["GET", key]}[key]

    def command(self) -> Words:
        one, number = self.chance.choice, str(self.chance.randrange(4))
        conditions = [*one([[], ["NX"], ["XX"]]), *one([[], ["FNX"], ["FXX"]]), *one([[], ["KEEPTTL"], ["PXAT", LATER_MS]])]
        return one([
            ["HSETEX", one(["hash", "hash", "string{s}"]), *conditions, "FIELDS", "1", f"f{number}", number],
            ["DEL", one(self.keys)],
            ["ZADD", "sorted", number, f"m{self.chance.randrange(9)}"],
            ["ZSCAN", one(["sorted", "none"]), "0", *one([[], ["MATCH", f"*{number}"]]), "NOSCORES"],
            ["SET", "text", number, *one([[], ["IFEQ", str(self.chance.randrange(4))]])],
            ["DELIFEQ", one(["text", "hash"]), number],
            ["EVAL", "return {server.pcall('INCR', KEYS[1]), server.sha1hex(ARGV[1]), server.status_reply('done')}", "1", "text", number],
        ])


FAMILIES: list[type[Family]] = [Polygons, Options]

# In this order none fails, and each changes something. `@` becomes a prefix of keys.
EVERY_WRITE = f"""
SET @s a; SETNX @t b; SETEX @u 9000 c; PSETEX @v 9000000 d; GETSET @s e; SET @s f IFEQ e; APPEND @s g; SETRANGE @s 5 h; GETEX @u PERSIST
MSET @m1 1 @m2 2; MSETNX @m3 3 @m4 4; MSETEX 2 @m5 5 @m6 6 NX PXAT {LATER_MS}; GETDEL @m1; DELIFEQ @m2 2; DEL @m3; UNLINK @m4
INCR @n; INCRBY @n 5; DECR @n; DECRBY @n 2; INCRBYFLOAT @f 0.25; SETBIT @b 9 1; BITFIELD @b INCRBY u8 8 3; BITOP XOR @b2 @b @s
EXPIRE @t 9000; PEXPIRE @t 9000000; EXPIREAT @t 4000000000; PEXPIREAT @v {LATER_MS}; PERSIST @t
COPY @s @s2; RENAME @s2 @s3; RENAMENX @s3 @s4; MOVE @s4 6; PFADD @p a b; PFMERGE @p2 @p
RPUSH @l 1 2 3 4 5 6 7 8 9 10 11 12 13 14; LPUSH @l 0; LPUSHX @l 15; RPUSHX @l 16; LINSERT @l BEFORE 5 17; LSET @l 1 18; LREM @l 1 7; LTRIM @l 0 16
LPOP @l; RPOP @l; BLPOP @l 1; BRPOP @l 1; LMPOP 1 @l LEFT; BLMPOP 1 1 @l RIGHT; SORT @l DESC STORE @l3
LMOVE @l @l2 LEFT LEFT; BLMOVE @l @l2 LEFT RIGHT 1; RPOPLPUSH @l @l2; BRPOPLPUSH @l @l2 1
SADD @e a b c d e f; SREM @e a; SMOVE @e @e2 b; SPOP @e; SUNIONSTORE @e3 @e @e2; SINTERSTORE @e4 @e @e3; SDIFFSTORE @e5 @e3 @e
HSET @h a 1 b 2 c 3 d 4; HMSET @h e 5; HSETNX @h f 6; HDEL @h a; HGETDEL @h FIELDS 1 b; HEXPIRE @h 9000 FIELDS 1 c; HPEXPIRE @h 9000000 FIELDS 1 d
HEXPIREAT @h 4000000000 FIELDS 1 e; HPEXPIREAT @h {LATER_MS} FIELDS 1 f; HPERSIST @h FIELDS 1 c; HINCRBY @h d 1; HINCRBYFLOAT @h e 0.5
HSETEX @h XX FNX EX 9000 FIELDS 1 g 7; HSETEX @h2 NX PXAT {LATER_MS} FIELDS 1 a 1; HGETEX @h PX 9000000 FIELDS 1 c; HGETEX @h PERSIST FIELDS 1 f
ZADD @z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h 9 i 10 j 11 k 12 l 13 m; ZINCRBY @z 0.5 g; ZREM @z a; ZPOPMIN @z; ZPOPMAX @z; BZPOPMIN @z 1; BZPOPMAX @z 1
ZMPOP 1 @z MIN; BZMPOP 1 1 @z MAX; ZREMRANGEBYRANK @z 0 0; ZREMRANGEBYSCORE @z 6 6; ZREMRANGEBYLEX @z [j [j
ZUNIONSTORE @z2 2 @z @e; ZINTERSTORE @z3 2 @z @z2; ZDIFFSTORE @z4 2 @z2 @z; ZRANGESTORE @z5 @z 0 1
GEOADD @g 13.36 38.11 a 15.08 37.5 b; GEORADIUS @g 13 38 100 km STORE @g2; GEORADIUSBYMEMBER @g a 500 km STORE @g3
GEOSEARCHSTORE @g4 @g BYPOLYGON 3 13 37 14 37 13.4 39
XADD @x 1-1 f v; XADD @x 2-1 f v; XADD @x 3-1 f v; XADD @x 4-1 f v; XADD @x * f v; XDEL @x 2-1; XTRIM @x MINID 2; XSETID @x 99999999999999-0
XGROUP CREATE @x g 0; XGROUP CREATE @x h 0; XGROUP SETID @x h $; XGROUP DESTROY @x h; XGROUP CREATECONSUMER @x g c; XGROUP DELCONSUMER @x g c
XREADGROUP GROUP g a STREAMS @x >; XACK @x g 3-1; XCLAIM @x g b 0 4-1; XAUTOCLAIM @x g d 0 5-0
SELECT 7; SET @s a; SWAPDB 7 8; SET @t b; FLUSHDB; SELECT 0
"""


def every_write(prefix: str) -> list[Words]:
    return [call.replace("@", prefix).split() for line in EVERY_WRITE.strip().splitlines() for call in line.split("; ")]
