"""The commands of `scripts/run newer`, by family. Keys and ids come from small pools, so that commands meet each other's data."""

import re
from random import Random
from typing import Protocol

Words = list[str]


class Family(Protocol):
    def __init__(self, chance: Random) -> None: ...

    @property
    def keys(self) -> tuple[str, ...]: ...

    def whole(self, key: str) -> Words:
        """Shows all that a key holds."""

    def command(self) -> Words: ...


# All in one shard: over several XREADGROUP delivers what it can, where Redis refuses all for one missing group.
STREAM_KEYS = ("s", "s", "s", "t{s}", "string{s}")
ELSEWHERE = "u"

STREAM_ID = re.compile(r"\d+-(\d+|\*)|[-+$>]")
LAST_ID = f"{2**64 - 1}-{2**64 - 1}"
SPECIAL_IDS = ("-", "+", "$", ">", "*", "0", "0-0", "0-1", "1-*", "(-", "(+", "(0-0", "1-", "-1", "", f"{2**64}", f"1-{2**64}", LAST_ID)


class Streams:
    """Entries with ids close to each other, and two groups that read them."""

    keys: tuple[str, ...] = ("s", "t{s}", ELSEWHERE)

    def __init__(self, chance: Random) -> None:
        self.chance = chance
        self.clock = 1

    def whole(self, key: str) -> Words:
        return ["XINFO", "STREAM", key, "FULL", "COUNT", "0"]

    def one(self, *choices: str) -> str:
        return self.chance.choice(choices)

    def some(self, *choices: Words) -> Words:
        return self.chance.choice(choices)

    def key(self) -> str:
        return self.chance.choice(STREAM_KEYS)

    def group(self) -> str:
        return self.one("g", "h", "h", "none")

    def consumer(self) -> str:
        return self.one("a", "b", "c")

    def new_id(self) -> str:
        self.clock += self.chance.choice([0, 0, 1, 1, 2])
        usual = f"{self.clock}-{self.one('*', str(self.chance.randrange(1, 50)))}"
        return usual if self.chance.random() < 0.92 else self.one("0-0", "x", "5", "1-1", "+5-3", "05", "-")

    def old_id(self) -> str:
        ms = self.chance.randrange(max(1, self.clock - 30), self.clock + 2)
        return f"{ms}-{self.chance.choice([0, 0, 0, *range(50)])}"

    def old_ids(self) -> Words:
        return [self.old_id() for _ in range(self.chance.randrange(1, 4))]

    def end(self) -> str:
        return self.one("-", "+", "0", self.old_id(), self.old_id(), str(self.clock), "(" + self.old_id(), "(", "x")

    def trim(self) -> Words:
        how = self.some(["MAXLEN"], ["MAXLEN", "~"], ["MAXLEN", "="], ["MINID"], ["MINID", "~"])
        words = [*how, str(self.chance.randrange(60)) if how[0] == "MAXLEN" else self.old_id()]
        if self.chance.random() < 0.2:
            words += ["LIMIT", self.one("0", "10", "100", "-1")]
        if self.chance.random() < 0.2:
            words.append(self.one("KEEPREF", "DELREF", "ACKED"))
        return words

    def add(self) -> Words:
        words = ["XADD", self.one(*STREAM_KEYS, ELSEWHERE)]
        if self.chance.random() < 0.05:
            words.append("NOMKSTREAM")
        if self.chance.random() < 0.1:
            words += self.trim()
        words.append(self.new_id())
        for _ in range(self.chance.choice([1, 1, 2, 2, 3])):
            words += [self.one("f", "g", "1"), self.one("v", "12", "-7", "x" * 70, "")]
        return words + (["odd"] if self.chance.random() < 0.02 else [])

    def read(self) -> Words:
        streams = self.chance.choice([1, 1, 1, 2])
        words = self.some([], ["COUNT", self.one("0", "1", "3")])
        # Nobody adds an entry meanwhile, so a call that waits times out.
        if self.chance.random() < 0.15:
            words = [*words, "BLOCK", self.one("1", "1", "1", "1", "-1", "x")]
        keys = [self.key() for _ in range(streams)]
        odd = ["0"] if self.chance.random() < 0.03 else []
        if self.chance.random() < 0.4:
            ids = [self.one(self.old_id(), "0", "$", "+", ">", "x") for _ in keys] + odd
            keys[0] = self.one(keys[0], ELSEWHERE)
            return ["XREAD", *words, "STREAMS", *keys, *ids]
        if self.chance.random() < 0.1:
            words = [*words, "NOACK"]
        ids = [self.one(">", ">", ">", "0", self.old_id(), "$") for _ in keys] + odd
        return ["XREADGROUP", "GROUP", self.group(), self.consumer(), *words, "STREAMS", *keys, *ids]

    def manage(self) -> Words:
        key, group = self.key(), self.group()
        number = str(self.chance.randrange(-2, 20))
        id_from = self.one("0", "$", self.old_id())
        return self.some(
            ["XGROUP", "CREATE", key, group, id_from],
            ["XGROUP", "CREATE", key, group, id_from, "MKSTREAM"],
            ["XGROUP", "CREATE", key, group, id_from, "ENTRIESREAD", number],
            ["XGROUP", "SETID", key, group, id_from],
            ["XGROUP", "SETID", key, group, id_from, "ENTRIESREAD", number],
            ["XGROUP", "DESTROY", key, group],
            ["XGROUP", "CREATECONSUMER", key, group, self.consumer()],
            ["XGROUP", "DELCONSUMER", key, group, self.consumer()],
            ["XSETID", key, self.old_id(), "ENTRIESADDED", number, "MAXDELETEDID", self.old_id()],
        )

    def claim(self) -> Words:
        start = [self.key(), self.group(), self.consumer(), self.one("0", "0", "10000000")]
        if self.chance.random() < 0.4:
            options = self.some([], ["COUNT", self.one("1", "2", "0")], ["JUSTID"])
            return ["XAUTOCLAIM", *start, self.end(), *options]
        options = self.some([], ["JUSTID"], ["FORCE"], ["RETRYCOUNT", "3"], ["LASTID", self.old_id()], ["IDLE", "5"], ["WHAT"])
        return ["XCLAIM", *start, *self.old_ids(), *options]

    def release(self) -> Words:
        ids = self.old_ids()
        options = self.some([], [], ["FORCE"], ["RETRYCOUNT", self.one("0", "7", "-1")], ["WHAT"])
        return ["XNACK", self.key(), self.group(), self.one("SILENT", "FAIL", "FATAL"), "IDS", str(len(ids)), *ids, *options]

    def remove(self) -> Words:
        references = self.some([], ["KEEPREF"], ["DELREF"], ["ACKED"])
        two = ["IDS", self.one("1", "2", "2", "3", "0"), self.old_id(), self.old_id()]
        return self.some(
            ["XDEL", self.key(), *self.old_ids()],
            ["XACK", self.key(), self.group(), *self.old_ids()],
            ["XTRIM", self.key(), *self.trim()],
            ["XDELEX", self.key(), *references, *two],
            ["XACKDEL", self.key(), self.group(), *references, *two],
            ["DEL", self.one("none", "none", "none", "t{s}")],
        )

    def look(self) -> Words:
        count = self.some([], ["COUNT", self.one("0", "1", "5", "-1", "x")])
        filters = self.some([], ["-", "+", "9", self.consumer()], [self.end(), self.end(), "9"], ["IDLE", "1", "-", "+", "9"])
        return self.some(
            ["XRANGE", self.key(), self.end(), self.end(), *count],
            ["XREVRANGE", self.key(), self.end(), self.end(), *count],
            ["XPENDING", self.key(), self.group(), *filters],
            ["XINFO", "GROUPS", self.key()],
            ["XLEN", self.key()],
        )

    def command(self) -> Words:
        makers = [self.add, self.read, self.manage, self.claim, self.release, self.remove, self.look]
        words = self.chance.choices(makers, [36, 20, 7, 8, 5, 12, 17])[0]()
        ids = [at for at, word in enumerate(words) if STREAM_ID.fullmatch(word)]
        if ids and self.chance.random() < 0.12:
            # XADD would take the clock for `*`, and no later id would fit behind the greatest one. Redis represents `>` by that id.
            unfit = {"XADD": ("*", LAST_ID), "XSETID": (LAST_ID,), "XREADGROUP": (LAST_ID,)}.get(words[0], ())
            words[self.chance.choice(ids)] = self.chance.choice([special for special in SPECIAL_IDS if special not in unfit])
        return words


class Producers(Streams):
    """Idempotent messages, and consumers that release them and read with CLAIM.

    The stream's ids lie in the future: generated ids then do not depend on the clock, and no idempotent id expires.
    """

    keys = ("produced",)
    FUTURE_MS = 9_000_000_000_000

    def __init__(self, chance: Random) -> None:
        super().__init__(chance)
        self.waiting: list[Words] = []

    def key(self) -> str:
        return self.one(*["produced"] * 20, "none", "string{s}")

    def old_id(self) -> str:
        return f"{self.FUTURE_MS}-{self.chance.randrange(25)}"

    def add(self) -> Words:
        producer = self.one("ann", "ann", "bob", "bob", "")
        option = self.some(["IDMP", producer, self.one("1", "2", "3", "4", "")], ["IDMPAUTO", producer], [])
        pairs = self.chance.choices([["f", "v"], ["g", "1"], ["fv", ""]], k=self.chance.randrange(1, 3))
        trim = self.some([], [], [], [], ["MAXLEN", "8"])
        return ["XADD", self.key(), "NOMKSTREAM", *option, *trim, self.one(*["*"] * 20, "5-5"), *(word for pair in pairs for word in pair)]

    def read(self) -> Words:
        # An hour is too long for all entries but released ones. The order of the others depends on the millisecond of their delivery.
        claim = self.one(*["3600000"] * 10, "-1", "x")
        options = self.some([], ["COUNT", "1"], ["COUNT", "3"], ["NOACK"])
        return ["XREADGROUP", "GROUP", self.group(), self.consumer(), "CLAIM", claim, *options, "STREAMS", self.key(), self.one(">", ">", ">", "0")]

    def manage(self) -> Words:
        return self.some(
            ["XCFGSET", self.key(), *self.some(["IDMP-MAXSIZE", self.one("2", "100", "0")], ["IDMP-DURATION", self.one("100", "500", "x")], [])],
            ["XIDMPRECORD", self.key(), "ann", self.one("1", "5", ""), self.old_id()],
            ["XGROUP", "DELCONSUMER", self.key(), self.group(), self.consumer()],
        )

    def command(self) -> Words:
        if self.clock % 100 == 1:
            groups = [["XGROUP", "CREATE", "produced", group, "0"] for group in ("g", "h")]
            self.waiting = [["DEL", "produced"], ["XADD", "produced", f"{self.FUTURE_MS}-0", "f", "v"], *groups]
        self.clock += 1
        if self.waiting:
            return self.waiting.pop(0)
        makers = [self.add, self.read, self.manage, self.claim, self.release, self.remove, self.look]
        return self.chance.choices(makers, [30, 20, 8, 6, 25, 4, 7])[0]()


class Geo:
    """Places around the whole earth, many of them near each other."""

    # Distances in place of places would put many members at one place: in which order these come is Redis' own affair.
    keys = ("geo", "stored{geo}", "distances{geo}")

    def __init__(self, chance: Random) -> None:
        self.chance = chance

    def whole(self, key: str) -> Words:
        return ["ZRANGE", key, "0", "-1", "WITHSCORES"]

    def one(self, *choices: str) -> str:
        return self.chance.choice(choices)

    def key(self) -> str:
        return self.one("geo", "geo", "geo", "geo", "stored{geo}", "none", "string{s}")

    def member(self) -> str:
        return f"m{self.chance.randrange(60)}"

    def place(self) -> Words:
        if self.chance.random() < 0.02:
            return [self.one("181", "x", "-180"), self.one("86", "0", "-85.05112878")]
        if self.chance.random() < 0.5:
            return [f"{13 + self.chance.random() * 3:.6f}", f"{37 + self.chance.random() * 2:.6f}"]
        return [f"{self.chance.uniform(-180, 180):.5f}", f"{self.chance.uniform(-85, 85):.5f}"]

    def unit(self) -> str:
        return self.chance.choices(["m", "km", "ft", "mi", "KM", "x"], [5, 20, 5, 5, 2, 1])[0]

    def size(self) -> str:
        return self.one("0", "1", "100", "250.5", "2000", "9000", "30000", "-1", "x") if self.chance.random() < 0.9 else "1e9"

    def options(self) -> Words:
        words: Words = []
        for option in (["WITHDIST"], ["WITHHASH"], ["WITHCOORD"], ["COUNT", self.one("1", "3", "0")], ["ANY"]):
            if self.chance.random() < 0.2:
                words += option
        # Where several are equally far, or no order is asked for, Redis has its own.
        return [*words, self.one("ASC", "DESC")]

    def search(self) -> Words:
        start = ["FROMMEMBER", self.member()] if self.chance.random() < 0.5 else ["FROMLONLAT", *self.place()]
        area = ["BYRADIUS", self.size(), self.unit()] if self.chance.random() < 0.6 else ["BYBOX", self.size(), self.size(), self.unit()]
        if self.chance.random() < 0.2:
            order = self.one("ASC", "DESC")
            target, behind = self.chance.choice([("stored{geo}", []), ("distances{geo}", ["STOREDIST"])])
            return ["GEOSEARCHSTORE", target, self.key(), *start, *area, order, *behind]
        return ["GEOSEARCH", self.key(), *start, *area, *self.options()]

    def radius(self) -> Words:
        read_only = self.one("", "_RO")
        options = self.options()
        if self.chance.random() < 0.2:
            options = self.chance.choice([["STORE", "stored{geo}"], ["STOREDIST", "distances{geo}"]])
        if self.chance.random() < 0.5:
            return ["GEORADIUSBYMEMBER" + read_only, self.key(), self.member(), self.size(), self.unit(), *options]
        return ["GEORADIUS" + read_only, self.key(), *self.place(), self.size(), self.unit(), *options]

    def add(self) -> Words:
        options = self.chance.choice([[], [], [], ["NX"], ["XX"], ["CH"], ["NX", "XX"]])
        return ["GEOADD", self.one("geo", "geo", "string{s}"), *options, *self.place(), self.member(), *self.place(), self.member()]

    def look(self) -> Words:
        two = [self.member(), self.member()]
        return self.chance.choice([
            ["GEODIST", self.key(), *two],
            ["GEODIST", self.key(), *two, self.unit()],
            ["GEOPOS", self.key(), *two],
            ["GEOHASH", self.key(), *two],
            ["ZREM", "geo", self.member()],
        ])

    def command(self) -> Words:
        return self.chance.choices([self.add, self.search, self.radius, self.look], [25, 30, 20, 25])[0]()


class HashFields:
    """Fields with deadlines, all of them long ago or far ahead: no time passes between the servers."""

    keys = ("hash", "other{hash}")
    moments = ("60000000000", "60000000007", "61000000000")

    def __init__(self, chance: Random) -> None:
        self.chance = chance

    def whole(self, key: str) -> Words:
        # Redis orders fields by their deadlines.
        return ["HMGET", key, *(f"f{number}" for number in range(40))]

    def one(self, *choices: str) -> str:
        return self.chance.choice(choices)

    def key(self) -> str:
        return self.one("hash", "hash", "hash", "other{hash}", "none", "string{s}")

    def fields(self) -> Words:
        # Redis says something else each time a field is removed and named again.
        names = self.chance.sample(range(40), self.chance.choice([1, 1, 2, 3]))
        count = len(names) if self.chance.random() < 0.97 else self.chance.choice([0, 1, 2, -1])
        return ["FIELDS", str(count), *(f"f{name}" for name in names)]

    def pairs(self) -> Words:
        word, count, *names = self.fields()
        return [word, count, *(part for name in names for part in (name, str(self.chance.randrange(100))))]

    def mixed(self, fields: Words, *options: Words) -> Words:
        """The fields stand before, between or behind the options."""
        parts = [*options, fields] if self.chance.random() < 0.5 else self.chance.sample([*options, fields], len(options) + 1)
        return [word for part in parts for word in part]

    def deadline(self) -> Words:
        if self.chance.random() < 0.15:
            return self.chance.choice([["EX", "0"], ["PX", "-1"], ["EXAT", "1"], ["PXAT", "70368744177664"], ["EX", "x"]])
        moment = self.one(*self.moments)
        return self.chance.choice([["EXAT", moment], ["PXAT", moment + "123"]])

    def expire(self) -> Words:
        condition = self.chance.choice([[], [], [], ["NX"], ["XX"], ["GT"], ["LT"], ["gt"], ["NX", "XX"]])
        moment = self.one(*self.moments, "1") if self.chance.random() < 0.95 else self.one("-1", "x", "99999999999999")
        name, behind = self.chance.choice([("HEXPIREAT", ""), ("HPEXPIREAT", "000")])
        return [name, self.key(), moment + behind, *self.mixed(self.fields(), condition)]

    def set(self) -> Words:
        condition = self.chance.choice([[], [], [], ["FNX"], ["FXX"], ["FNX", "FXX"]])
        deadline = self.deadline() if self.chance.random() < 0.6 else self.chance.choice([[], ["KEEPTTL"]])
        return ["HSETEX", self.key(), *self.mixed(self.pairs(), condition, deadline)]

    def get(self) -> Words:
        deadline = self.deadline() if self.chance.random() < 0.6 else self.chance.choice([[], ["PERSIST"]])
        return ["HGETEX", self.key(), *self.mixed(self.fields(), deadline)]

    def look(self) -> Words:
        return [self.one("HEXPIRETIME", "HPEXPIRETIME", "HPEXPIRETIME", "HPERSIST", "HGETDEL"), self.key(), *self.fields()]

    def older(self) -> Words:
        field = f"f{self.chance.randrange(40)}"
        return self.chance.choice([
            ["HSET", "hash", field, "1", f"f{self.chance.randrange(40)}", "2"],
            ["HSETNX", self.key(), field, "3"],
            ["HINCRBY", self.key(), field, "5"],
            ["HINCRBYFLOAT", self.key(), field, "0.5"],
            ["HDEL", self.key(), field],
            ["HLEN", self.key()],
            ["COPY", "hash", "other{hash}", "REPLACE"],
            ["RENAME", "other{hash}", "hash"],
        ])

    def command(self) -> Words:
        return self.chance.choices([self.expire, self.set, self.get, self.look, self.older], [25, 20, 15, 20, 20])[0]()


class Vectors:
    """Sets in which vectors are far enough apart to have one order."""

    keys = ("v", "floats", "bits", "reduced", "string{s}")

    def __init__(self, chance: Random) -> None:
        self.chance = chance

    def whole(self, key: str) -> Words:
        wanted = ["VALUES", "6", "5", "-3", "2", "1", "4", "1"]
        # Of bits alone many are at the same distance.
        if key == "bits":
            return ["VCARD", key]
        # Redis adds reduced vectors up in another order, so the last digits of their scores differ.
        scores = [] if key == "reduced" else ["WITHSCORES"]
        return ["VSIM", key, *wanted, "TRUTH", "COUNT", "500", "WITHATTRIBS", *scores]

    def one(self, *choices: str) -> str:
        return self.chance.choice(choices)

    def vector(self, sometimes_wrong: bool = True) -> Words:
        count = self.chance.randrange(9) if sometimes_wrong and self.chance.random() < 0.03 else 6
        return ["VALUES", str(count), *(f"{self.chance.uniform(-9, 9):.6f}" for _ in range(count))]

    def element(self) -> str:
        return str(self.chance.randrange(60))

    def attributes(self) -> str:
        fields = [f'"n": {self.chance.randrange(9)}', f'"s": "{self.element()}"', '"t": [1, "a", null, true]', '"z": null', '"o": {"n": 1}']
        return self.one("none", "{" + ", ".join(self.chance.sample(fields, self.chance.randrange(5))) + "}")

    def expression(self) -> str:
        """Mostly a right one."""
        values = [".n", ".s", ".t", ".z", ".o", "3", "-1.5", "'4'", '"a"', "null", "[1, 2, '3']", "(.n + 1)", "not .n"]
        signs = ["==", "!=", "<", "<=", ">", ">=", " in ", "+", "-", "*", "/", "%", " and ", " or ", "&&", "||", "=", ""]
        parts = [self.chance.choice(values)]
        for _ in range(self.chance.randrange(4)):
            parts += [" ", self.chance.choice(signs), " ", self.chance.choice(values)]
        return "".join(parts)

    def add(self) -> Words:
        key = self.one(*self.keys)
        form = {"floats": ["NOQUANT"], "bits": ["BIN", "M", "8"]}.get(key, [])
        options = self.some([], [], [], ["CAS"], ["EF", "50"], ["SETATTR", self.attributes()], ["SETATTR"], ["M", "8"], ["WHAT"])
        reduce = ["REDUCE", "4"] if key == "reduced" else []
        # Redis 8.2 takes vectors with fewer components than they are reduced to.
        vector = self.vector(sometimes_wrong=not reduce)
        return ["VADD", key, *reduce, *vector, self.element(), *form, *options]

    def some(self, *choices: Words) -> Words:
        return self.chance.choice(choices)

    def command(self) -> Words:
        key, element = self.one(*self.keys), self.element()
        if self.chance.random() < 0.4:
            return self.add()
        count = self.some([], [self.one("0", "3", "-1", "x")])
        return self.some(
            ["VREM", key, element],
            ["VREM", key, element],
            ["VSETATTR", key, element, self.one("", self.attributes())],
            ["VGETATTR", key, element],
            ["VISMEMBER", key, element],
            ["VEMB", "v" if key == "reduced" else key, element, *self.some([], ["RAW"])],
            ["VDIM", key],
            ["VRANGE", key, self.one("-", "+", "[" + element, "(" + element, "["), self.one("+", "+", "-", "(" + self.element(), "x"), *count],
            ["VSIM", "v", "ELE", element, "TRUTH", "COUNT", self.one("1", "5", "0"), *self.some([], ["EPSILON", "0.3"])],
            ["VSIM", "v", *self.vector(), "TRUTH", "COUNT", "100", "FILTER", self.expression()],
            ["DEL", self.one("none", "none", "none", key)] if key != "string{s}" else ["VDIM", key],
        )


LAST_INDEX = 2**64 - 2


class Arrays:
    """Indexes around slice boundaries and at the end of the index space, and values in each of Redis' encodings."""

    keys = ("array", "ring", "string{s}")

    def __init__(self, chance: Random) -> None:
        self.chance = chance

    def whole(self, key: str) -> Words:
        script = "return {redis.call('ARSCAN', KEYS[1], 0, ARGV[1]), redis.call('ARNEXT', KEYS[1])}"
        return ["TYPE", key] if key == "string{s}" else ["EVAL", script, "1", key, str(LAST_INDEX)]

    def one(self, *choices: str) -> str:
        return self.chance.choice(choices)

    def index(self) -> str:
        if self.chance.random() < 0.02:
            return self.one("-1", "x", "", "+3", "07", str(LAST_INDEX + 1), str(2**64))
        return str(self.chance.choices([0, 58, 4090, 2**63 - 6, LAST_INDEX - 11], [20, 6, 1, 1, 1])[0] + self.chance.randrange(12))

    def value(self) -> str:
        number = self.chance.uniform(-9, 9) * 10 ** self.chance.randrange(-6, 20)
        text = "".join(self.chance.choices("abAB1 .-", k=self.chance.choice([0, 1, 3, 9, 70])))
        special = self.one("1.0", "-0.0", "0x10", "1e3", "007", str(2**63 - 1), str(2**63))
        return self.one(text, text, str(int(number)), f"{number:.2f}", f"{number:.6g}", special)

    def predicate(self) -> Words:
        atoms = ["a", "B", ".", "1", "[a-b]", "[^a]", "[[:digit:]]", "\\d", "\\w", "\\.", "(a|b)", "(1|)", "[]a-]", "\\x41"]
        parts = [self.chance.choice(atoms) + self.one("", "", "*", "+", "?", "{2}", "{1,3}") for _ in range(self.chance.randrange(1, 4))]
        expression = self.one("", "^", "(?i)") + "".join(parts) + self.one("", "", "", "$", "$", "|1$", "(", "[", "\\")
        return self.chance.choice([["RE", expression], ["RE", expression], ["EXACT", self.one("a", "", "1.0")],
                                   ["MATCH", self.one("a", "", "Ab", ".")], ["GLOB", self.one("*", "a*", "?", "*[0-9]", "")]])

    def command(self) -> Words:
        key = self.chance.choices(self.keys, [10, 10, 1])[0]
        index, values = self.index, [self.value() for _ in range(self.chance.randrange(1, 5))]
        limit = self.chance.choice([[], [], ["LIMIT", self.one("1", "3", "3", "0", "x")]])
        options = self.chance.sample(["AND", "OR", "NOCASE", "WITHVALUES"], self.chance.randrange(3))
        operation = self.one("SUM", "SUM", "MIN", "MAX", "AND", "OR", "XOR", "USED", "MATCH", "MATCH a", "USED a", "WHAT")
        name, *rest = self.chance.choice([
            ["ARSET", index(), *values], ["ARMSET", index(), values[0], index(), *values[1:2]], ["ARINSERT", *values],
            ["ARRING", self.one("9", "9", "9", "5", "70", "0", "x"), *values] if key == "ring" else ["ARINSERT", *values],
            ["ARSEEK", index()], ["ARDEL", index(), index()], ["ARDELRANGE", index(), index()], ["ARGET", index()],
            ["ARMGET", index(), index()], ["ARGETRANGE", index(), index()], ["ARSCAN", index(), index(), *limit],
            ["ARLEN"], ["ARCOUNT"], ["ARLASTITEMS", self.one("1", "4", "99", "0", "x"), *self.chance.choice([[], ["REV"]])],
            ["AROP", index(), index(), *operation.split()], ["AROP", "0", index(), *operation.split()],
            ["ARGREP", "-", "+", *self.predicate(), *options],
            ["ARGREP", self.one("+", index()), self.one("-", index()), *self.predicate(), *limit, *self.predicate(), *options],
        ])
        return [name, key, *rest]


# Redis refuses some repeated options of these commands. Released versions of ringfort accept them, so they stay accepted.
ACCEPT_MORE_REPEATS = ("XACKDEL", "XADD", "XDELEX", "XGROUP", "XTRIM")


def with_more_options(chance: Random, words: Words, other: Words) -> Words:
    """Adds options of `other`, a call of the same command: they then occur twice, or together with those that exclude them."""

    def starts_in(call: Words) -> list[int]:
        first = 2 if call[0] == "XINFO" else 1
        return [at for at in range(first, len(call)) if call[at].isalpha() and call[at].isupper()]

    # Behind STREAMS every word is a key or an id.
    if "STREAMS" in words:
        head = words.index("STREAMS")
        options = [*other[1:other.index("STREAMS")], *words[1:head]]
        return [words[0], *options, *words[head:]]
    own, starts = starts_in(words), starts_in(other)
    if not own or not starts:
        return words
    chosen = chance.randrange(len(starts))
    option = other[starts[chosen]:[*starts, len(other)][chosen + 1]]
    at = chance.choice([*own, len(words)])
    return [*words[:at], *option, *words[at:]]


FAMILIES: list[type[Family]] = [Streams, Producers, Geo, HashFields, Vectors, Arrays]
