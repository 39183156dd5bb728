"""Random pipelines of common commands, with the replies that one Redis would give."""

import random
from collections.abc import Callable, Sequence

from harness.key_placement import Keys

Command = Sequence[str | int]
# Commands, each with its expected reply.
Pipeline = list[tuple[Command, object]]

OK = b"OK"
INCR_TWO = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}"
# Few enough that some commands of a pipeline depend on earlier ones.
STRINGS, COLLECTIONS_PER_TYPE = 30, 3


def multi(*queued: tuple[Command, object]) -> Pipeline:
    return [(["MULTI"], OK), *((command, b"QUEUED") for command, _ in queued), (["EXEC"], [reply for _, reply in queued])]


class Mix:
    """Each method draws one operation, and applies it to a model of the keys."""

    def __init__(self, keys: Keys, draw: random.Random) -> None:
        self.draw = draw
        self.string_keys = keys.spread(STRINGS)
        self.collection_keys = {kind: keys.spread(COLLECTIONS_PER_TYPE) for kind in ("list", "set", "zset", "hash", "stream")}
        self.numbers: dict[str, int] = {}
        self.lengths: dict[str, int] = {}

    def pipeline(self, commands: int, multi_key: bool) -> Pipeline:
        operations: list[Callable[[], Pipeline]] = [self.get, self.set, self.incr, self.expire, self.delete, self.add, self.add, self.publish]
        if multi_key:
            operations += [self.mget, self.mset, self.transaction, self.script]
        pipeline: Pipeline = []
        while len(pipeline) < commands:
            # A transaction is four commands.
            pipeline += self.draw.choice([it for it in operations if it != self.transaction or len(pipeline) + 4 <= commands])()
        return pipeline

    def get(self) -> Pipeline:
        key = self.draw.choice(self.string_keys)
        return [(["GET", key], self._value(key))]

    def set(self) -> Pipeline:
        key = self.draw.choice(self.string_keys)
        return [(["SET", key, self._assign(key)], OK)]

    def incr(self) -> Pipeline:
        key = self.draw.choice(self.string_keys)
        return [(["INCR", key], self._increment(key))]

    def expire(self) -> Pipeline:
        key = self.draw.choice(self.string_keys)
        return [(["EXPIRE", key, 3600], int(key in self.numbers))]

    def delete(self) -> Pipeline:
        key = self.draw.choice(self.string_keys)
        return [(["DEL", key], int(self.numbers.pop(key, None) is not None))]

    def add(self) -> Pipeline:
        kind = self.draw.choice(list(self.collection_keys))
        key = self.draw.choice(self.collection_keys[kind])
        length = self.lengths[key] = self.lengths.get(key, 0) + 1
        by_kind: dict[str, tuple[Command, object]] = {
            "list": (["LPUSH", key, length], length),
            "set": (["SADD", key, length], 1),
            "zset": (["ZADD", key, length, length], 1),
            "hash": (["HSET", key, length, "v"], 1),
            "stream": (["XADD", key, f"{length}-0", "field", "v"], b"%d-0" % length),
        }
        return [by_kind[kind]]

    def publish(self) -> Pipeline:
        return [(["PUBLISH", "news", "v"], 0)]

    def mget(self) -> Pipeline:
        keys = self.draw.sample(self.string_keys, 3)
        return [(["MGET", *keys], [self._value(key) for key in keys])]

    def mset(self) -> Pipeline:
        one, other = self.draw.sample(self.string_keys, 2)
        return [(["MSET", one, self._assign(one), other, self._assign(other)], OK)]

    def transaction(self) -> Pipeline:
        return multi(*self.incr(), *self.add())

    def script(self) -> Pipeline:
        keys = self.draw.sample(self.string_keys, 2)
        return [(["EVAL", INCR_TWO, 2, *keys], [self._increment(key) for key in keys])]

    def _value(self, key: str) -> bytes | None:
        return b"%d" % self.numbers[key] if key in self.numbers else None

    def _assign(self, key: str) -> int:
        self.numbers[key] = self.draw.randrange(1000)
        return self.numbers[key]

    def _increment(self, key: str) -> int:
        self.numbers[key] = self.numbers.get(key, 0) + 1
        return self.numbers[key]
