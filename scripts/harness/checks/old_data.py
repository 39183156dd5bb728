"""The upgrade of three nodes from a release before 0.6.0, which were all killed during transactions.

A new node must not start beside old ones. Alone it must answer LOADING, and survive a crash in that state. Two new nodes must serve
everything that was acknowledged without the third, and the third must do no harm if it returns with the old release.
"""

import argparse
import contextlib
import hashlib
import os
import random
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import operator_api
from resp import ProtocolError, ReplyError

import server as servers
from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_for_port, wait_until
from server import Server

ACCOUNTS = [f"account:{number}" for number in range(200)]
WRITERS = 6
SECONDS_MAX = 60.0


class Writer:
    """Moves amounts between accounts, and counts that in a key of the same transaction."""

    def __init__(self, number: int) -> None:
        self.counter = f"transfers:{number}"
        self.acknowledged = 0
        self.unknown = 0

    def run(self, member: Server) -> None:
        """Returns when the connection ends."""
        draw = random.Random(self.counter)
        with contextlib.suppress(OSError, ProtocolError), member.client() as client:
            while True:
                payer, payee = draw.sample(ACCOUNTS, 2)
                self.unknown += 1
                replies = client.pipeline([("MULTI",), ("DECRBY", payer, 7), ("INCRBY", payee, 7), ("INCR", self.counter), ("EXEC",)])
                if isinstance(replies[-1], list):
                    self.unknown -= 1
                    self.acknowledged += 1


def kill_during_transfers(group: Cluster) -> list[Writer]:
    writers = [Writer(number) for number in range(WRITERS)]
    with ThreadPoolExecutor(WRITERS) as pool:
        try:
            runs = [pool.submit(writer.run, group.members[number % len(group.members)]) for number, writer in enumerate(writers)]
            wait_until("every writer has committed 20 transfers", lambda: all(writer.acknowledged >= 20 for writer in writers), SECONDS_MAX)
        finally:
            group.kill(keep_data=True)
    for finished in runs:
        finished.result()
    return writers


def check_transfers(group: Cluster, member: Server, writers: Sequence[Writer]) -> None:
    keys = [*ACCOUNTS, *(writer.counter for writer in writers)]
    values: list[int] = []

    def read() -> bool:
        values[:] = [int(value or 0) for value in group.call(member, "MGET", *keys)]
        return True

    wait_until(f"{member.name} serves all keys", read, SECONDS_MAX, retry_on=UNAVAILABLE)
    if total := sum(values[: len(ACCOUNTS)]):
        raise Failed(f"on {member.name}, the accounts add up to {total}, not 0")
    for writer, counted in zip(writers, values[len(ACCOUNTS) :], strict=True):
        if not 0 <= counted - writer.acknowledged <= writer.unknown:
            raise Failed(f"{writer.counter} is {counted}, with {writer.acknowledged} acknowledged and {writer.unknown} unanswered")


def digests(directory: str) -> dict[Path, bytes]:
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in Path(directory).rglob("*") if path.is_file()}


def check_refusal(member: Server) -> None:
    before = digests(member.directory)
    member.spawn()
    wait_until(f"{member.name} exits because of the old node", lambda: not member.running(), SECONDS_MAX)
    assert member.process is not None
    code = member.process.returncode
    if code == 0 or "0.6.0 first" not in member.log_tail():
        raise Failed(f"{member.name} ended with {code}, and did not name the upgrade step:\n{member.log_tail()}")
    if digests(member.directory) != before:
        raise Failed(f"{member.name} has changed its directory")


def check_loading(group: Cluster, member: Server) -> None:
    offset = member.log_size()
    member.spawn()
    wait_until("the node waits for the others", lambda: "before 0.6.0" in member.log_since(offset), SECONDS_MAX)
    try:
        reply = group.call(member, "GET", ACCOUNTS[0])
    except ReplyError as error:
        reply = error
    if not str(reply).startswith("LOADING"):
        raise Failed(f"alone on old data, {member.name} answers {reply!r}")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("older", metavar="OLD_PROGRAM")


def run(options: argparse.Namespace, directory: str) -> None:
    old, new = os.path.abspath(options.older), servers.ringfort_binary()
    group = Cluster.ringfort(directory, durability="always")
    first, second, third = group.members
    for member in group.members:
        member.binary = old
    with running(group):
        writers = kill_during_transfers(group)

        # One old node has no quorum, so the transactions stay unfinished.
        third.spawn()
        wait_for_port(int(third.flag("--peer-port")))
        first.binary = second.binary = new
        check_refusal(first)
        third.kill()

        check_loading(group, first)
        first.kill()

        first.spawn()
        second.spawn()
        for member in (second, first):
            member.wait_ready()
            check_transfers(group, member, writers)

        # Until it stops, the old node may forward writes. One that it acknowledges must be in the cluster, and none may run twice.
        late = Writer(WRITERS)
        writers.append(late)
        third.spawn()
        for _ in range(20):
            late.unknown += 1
            with contextlib.suppress(*UNAVAILABLE):
                group.call(third, "INCR", late.counter, timeout=0.2)
                late.unknown -= 1
                late.acknowledged += 1
            time.sleep(0.05)
        third.kill()
        third.binary = new
        third.spawn()
        for member in group.members:
            check_transfers(group, member, writers)
        group.settle()
        code, out, err = operator_api.command(group.members, ["verify"], SECONDS_MAX)
        if code != 0:
            raise Failed(f"verify ended with {code}:\n{out}{err}")
    print(f"old_data: {sum(writer.acknowledged for writer in writers)} acknowledged transfers are whole after the upgrade")
