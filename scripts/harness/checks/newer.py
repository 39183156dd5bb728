"""Random commands on streams, geo data, hash field TTLs, vector sets and arrays get the replies of Redis 8.8.

After each command, the key that it names is compared as a whole. Idle times are left out. Each run has a new seed, unless --seed is given.

With --valkey, the commands and options that only Valkey 9.1 has get its replies.

Both servers come from conda-forge through micromamba, unless REDIS8_SERVER and VALKEY_SERVER name them.
"""

import argparse
import random
import re
from functools import partial

from resp import Client, ReplyError

from harness import tools
from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.flags import default_to_new_seed, positive
from harness.waiting import wait_until
from harness.workloads import valkey_commands
from harness.workloads.newer_commands import ACCEPT_MORE_REPEATS, FAMILIES, Words, with_more_options

SHORT_DEFAULTS = {"commands": 2000}
DIFFERENCES_MAX = 10
READY_SECONDS_MAX = 300.0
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
        print(f"newer: {words}{behind}\n  expected {wanted[part]}\n  ringfort {got[part]}", flush=True)
        if after:
            for client in (self.oracle, self.ours):
                client.pipeline([["DEL", words[2] if words[0] == "XINFO" else words[1]]])


def send_commands(pair: Pair, commands: int, seed: int, is_valkey: bool) -> None:
    chance = random.Random(seed)
    families = [family(chance) for family in (valkey_commands.FAMILIES if is_valkey else FAMILIES)]
    last_calls: dict[str, Words] = {}
    for _ in range(commands):
        family = chance.choice(families)
        words = family.command()
        other = chance.choice([words, last_calls.get(words[0], words)])
        last_calls[words[0]] = words
        # Valkey and Redis refuse different repetitions.
        repeats = not is_valkey and chance.random() < 0.15
        if repeats:
            words = with_more_options(chance, words, other)
        pair.compare(words, only_if_accepted=repeats and words[0] in ACCEPT_MORE_REPEATS)
        for key in family.keys:
            if key in words:
                pair.compare(family.whole(key), after=words)
        if pair.differences >= DIFFERENCES_MAX:
            return


def add_arguments(parser: argparse.ArgumentParser) -> None:
    default_to_new_seed(parser)
    parser.add_argument("--commands", type=positive(int), default=20_000, help="(default %(default)s)")
    parser.add_argument("--nodes", type=positive(int), default=1, help="(default %(default)s)")
    parser.add_argument("--valkey", action="store_true", help="compare Valkey's own commands and options with Valkey")


def run(options: argparse.Namespace, directory: str) -> None:
    peer = Cluster.redis(directory, tools.need_valkey(), name="valkey") if options.valkey else Cluster.redis_8(directory)
    with running(peer) as oracle, running(Cluster.ringfort(directory, options.nodes)) as ours:
        wait_until("ringfort serves", partial(is_ready, ours.port), READY_SECONDS_MAX, pause_seconds=0.05)
        with Client(oracle.port) as redis, Client(ours.port) as ringfort:
            pair = Pair(redis, ringfort)
            pair.compare(["SET", "string{s}", "x"])
            send_commands(pair, options.commands, options.seed, options.valkey)
    if pair.differences:
        raise Failed(f"{pair.differences} differences")
    print(f"newer: {options.commands:,} commands of seed {options.seed}: no difference")
