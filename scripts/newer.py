"""Random commands for scripts/newer.sh, and what is compared.

Times that pass differ by nature, so idle times are left out. After each command the key that it names is compared as a whole.
"""

import os
import random
import re
import sys
import time

import groups
import peers
from newer_commands import ACCEPT_MORE_REPEATS, FAMILIES, Words, with_more_options
from resp import Client, ReplyError

import server as servers

DIFFERENCES_MAX = 10
# What XINFO tells of time, or of Redis' own tree.
TIMES = re.compile(r"b'(radix-tree-nodes|seen-time|active-time|idle|inactive)'(, |: )-?\d+")
# Redis 8 shows degrees with fewer digits than Redis 7, and each library of mathematics has its own last digit.
FRACTIONS = re.compile(r"b'(-?\d+\.\d+(?:e[-+]\d+)?)'")
MOMENTS = re.compile(r"\b1[5-9]\d{11}\b")


def shown(reply: object) -> str:
    text = f"-{reply}" if isinstance(reply, ReplyError) else repr(reply)
    text = FRACTIONS.sub(lambda found: f"{float(found.group(1)):.9g}", text)
    return MOMENTS.sub("TIME", TIMES.sub("TIME", text))


def without_idle(words: Words, reply: object) -> object:
    """XPENDING's entries have the time since their delivery in third place, and so have those of XREADGROUP with CLAIM."""
    if words[0] == "XREADGROUP" and isinstance(reply, list):
        return [[key, [entry[:2] + entry[3:] for entry in entries]] for key, entries in reply]
    if words[0] == "XPENDING" and len(words) > 3 and isinstance(reply, list):
        return [[*entry[:2], entry[2] == -1, *entry[3:]] for entry in reply]
    return reply


def ask(client: Client, words: Words) -> str:
    return shown(without_idle(words, client.pipeline([words])[0]))


def is_ready(port: int) -> bool:
    with Client(port) as client:
        return not isinstance(client.pipeline([["DBSIZE"]])[0], ReplyError)


class Pair:
    """The two servers, asked the same."""

    def __init__(self, oracle: Client, ours: Client) -> None:
        self.oracle = oracle
        self.ours = ours
        self.differences = 0

    def compare(self, words: Words, after: Words | None = None, only_if_accepted: bool = False) -> None:
        wanted = ask(self.oracle, words)
        if only_if_accepted and wanted.startswith("-ERR"):
            return
        got = ask(self.ours, words)
        if wanted == got:
            return
        self.differences += 1
        at = next((at for at, pair in enumerate(zip(wanted, got, strict=False)) if pair[0] != pair[1]), min(len(wanted), len(got)))
        part = slice(max(0, at - 200), at + 200)
        behind = f" behind {after}" if after else ""
        print(f"newer: {words}{behind}\n  Redis    {wanted[part]}\n  ringfort {got[part]}", flush=True)
        if after:
            for client in (self.oracle, self.ours):
                client.pipeline([["DEL", words[2] if words[0] == "XINFO" else words[1]]])


def run(pair: Pair, commands: int, seed: int) -> None:
    chance = random.Random(seed)
    families = [family(chance) for family in FAMILIES]
    last_calls: dict[str, Words] = {}
    for _ in range(commands):
        family = chance.choice(families)
        words = family.command()
        other = chance.choice([words, last_calls.get(words[0], words)])
        last_calls[words[0]] = words
        repeats = chance.random() < 0.15
        if repeats:
            words = with_more_options(chance, words, other)
        pair.compare(words, only_if_accepted=repeats and words[0] in ACCEPT_MORE_REPEATS)
        for key in family.keys:
            if key in words:
                pair.compare(family.whole(key), after=words)
        if pair.differences >= DIFFERENCES_MAX:
            sys.exit(f"newer: gave up; repeat it with scripts/newer.sh {commands} {seed}")


def main() -> None:
    commands = int(sys.argv[1]) if len(sys.argv) > 1 else 20_000
    seed = int(sys.argv[2]) if len(sys.argv) > 2 else random.SystemRandom().randrange(1 << 32)
    program = peers.redis_8()
    if not program:
        sys.exit("newer: Redis 8 cannot be had here: install micromamba, or name the program in REDIS8_SERVER")
    directory = servers.work_dir("newer")
    oracle = servers.redis(directory)
    oracle.name, oracle.binary = "redis 8", program
    nodes = int(os.environ.get("NEWER_NODES", "1"))
    ours = servers.ringfort(directory) if nodes == 1 else groups.plain(groups.ringfort_cluster(directory, nodes))
    try:
        oracle.start()
        ours.start()
        while not is_ready(ours.port):
            time.sleep(0.05)
        with Client(oracle.port) as redis, Client(ours.port) as ringfort:
            pair = Pair(redis, ringfort)
            pair.compare(["SET", "string{s}", "x"])
            run(pair, commands, seed)
    except servers.StartError as error:
        sys.exit(f"newer: {error}")
    finally:
        oracle.kill()
        ours.kill()
    if pair.differences:
        sys.exit(f"newer: {pair.differences} differences; repeat them with scripts/newer.sh {commands} {seed}")
    servers.remove(directory)
    print(f"newer: {commands:,} commands of seed {seed}: no difference")


if __name__ == "__main__":
    main()
