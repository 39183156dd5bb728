"""A rolling upgrade of three nodes from an older ringfort.

Commands that the older version does not know must be refused until the last node is new. Then they must work, and all replicas must be equal.
"""

import argparse
import os
import time
from typing import NamedTuple

import operator_api
from resp import Client, ProtocolError, ReplyError

import server as servers
from harness.cluster import Cluster, running
from harness.errors import Failed

UPGRADED_SECONDS_MAX = 30.0

Words = tuple[str | int, ...]


class Probe(NamedTuple):
    """A command that some release does not know, its first reply, and the key that it creates."""

    words: Words
    reply: object
    key: str | None


PROBES = [
    Probe(("PFADD", "visitors", "ann"), 1, "visitors"),
    Probe(("XADD", "stream", "1-1", "field", "value"), b"1-1", "stream"),
    Probe(("XGROUP", "CREATE", "stream2", "group", "0", "MKSTREAM"), b"OK", "stream2"),
    Probe(("GEOADD", "places", "13.361389", "38.115556", "Palermo"), 1, "places"),
    Probe(("HEXPIRE", "hash", 1000, "FIELDS", 1, "field"), [1], None),
    Probe(("HSETEX", "hash2", "EX", 1000, "FIELDS", 1, "field", "value"), 1, "hash2"),
    Probe(("VADD", "vectors", "VALUES", 2, 1, 0, "element"), 1, "vectors"),
    Probe(("ARSET", "array", 7, "element"), 1, "array"),
    Probe(("MSETEX", 1, "string", "value", "EX", 1000), 1, "string"),
]
KEYS = [probe.key for probe in PROBES if probe.key]
# New nodes run this by themselves, and the others get what comes of it: it may be used at once.
SCRIPT: Words = ("EVAL", "return redis.call('INCR', 'made:' .. ARGV[1])", 0, "up")


def ask(port: int, *words: str | int) -> object:
    """The reply, or what went wrong, as text that begins with a dash."""
    try:
        with Client(port, timeout=20) as client:
            return client.call(*words)
    except (ReplyError, ProtocolError, OSError) as error:
        return f"-{error}"


def run_scripts(group: Cluster) -> int:
    """How many nodes have run the script."""
    return sum(isinstance(ask(member.port, *SCRIPT), int) for member in group.members)


def is_known(port: int, probe: Probe) -> bool:
    """Whether the node has the command in its command table."""
    reply = ask(port, "COMMAND", "INFO", probe.words[0])
    assert isinstance(reply, list), f"COMMAND INFO {probe.words[0]}: {reply!r}"
    return reply != [None]


def refused_by_all(group: Cluster, probes: list[Probe], stage: str) -> list[str]:
    """What was not refused, and keys that are there all the same."""
    wrong = []
    for member in group.members:
        for words, _, _ in probes:
            reply = ask(member.port, *words)
            if not str(reply).startswith("-"):
                wrong.append(f"{stage}: {member.name} answers {words} with {reply!r}")
    keys = [probe.key for probe in probes if probe.key]
    there = ask(group.members[0].port, "EXISTS", *keys) if keys else 0
    if there != 0:
        wrong.append(f"{stage}: EXISTS counts {there!r} keys of commands that were refused")
    return wrong


def accepted(group: Cluster, probes: list[Probe], stage: str) -> list[str]:
    """What does not work although all nodes know it. They need a moment to agree on that."""
    wrong = []
    for number, (words, expected, _) in enumerate(probes):
        port = group.members[number % len(group.members)].port
        deadline = time.monotonic() + UPGRADED_SECONDS_MAX
        while (reply := ask(port, *words)) != expected and time.monotonic() < deadline:
            time.sleep(0.2)
        if reply != expected:
            wrong.append(f"{stage}: {words} is answered with {reply!r}, not {expected!r}")
    return wrong


def copies_differ(group: Cluster) -> list[str]:
    code, out, err = operator_api.command(group.members, ["verify"], 60)
    return [] if code == 0 else [f"verify ended with {code}:\n{out}{err}"]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("older", metavar="OLD_PROGRAM")


def run(options: argparse.Namespace, directory: str) -> None:
    old, new = os.path.abspath(options.older), servers.ringfort_binary()
    group = Cluster.ringfort(directory)
    for member in group.members:
        member.binary = old
    with running(group):
        assert ask(group.members[0].port, "HSET", "hash", "field", "value") == 1
        known = [probe for probe in PROBES if is_known(group.members[0].port, probe)]
        unknown = [probe for probe in PROBES if probe not in known]
        wrong = []
        scripts = 0
        for number, member in enumerate(group.members):
            scripts += run_scripts(group)
            stage = f"{number} of {len(group.members)} nodes are new"
            wrong += refused_by_all(group, unknown, stage)
            wrong += accepted(group, known[number :: len(group.members)], stage)
            member.stop()
            member.binary = new
            member.start()
            group.settle()
        wrong += accepted(group, unknown, "all nodes are new") + copies_differ(group)
        # What was written must be readable from the logs, too.
        for member in group.members:
            member.kill()
        group.start()
        there = ask(group.members[0].port, "EXISTS", *KEYS)
        if there != len(KEYS):
            wrong.append(f"after a restart there are {there!r} of {len(KEYS)} keys")
        counted = ask(group.members[0].port, "GET", "made:up")
        if counted != b"%d" % scripts:
            wrong.append(f"{scripts} scripts were acknowledged, and {counted!r} counted")
    for line in wrong:
        print(line)
    commands = f"{len(unknown)} new and {len(known)} known commands"
    print(f"upgrade: {commands} on {len(group.members)} nodes, replaced one by one: {len(wrong)} failures")
    if wrong:
        raise Failed(wrong[0])
