"""CPU time of first and repeated password logins, and the time for an ACL change to reach three nodes.

Every user logs in once, which computes a slow hash. Then one user logs in repeatedly, and PING is measured for comparison.
"""

import argparse
import statistics
import time

from resp import Client, ReplyError

import server as servers
from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.flags import positive

SHORT_DEFAULTS = {"users": 5, "logins": 5000}
BATCH = 100
CHANGES = 200


def cost(node: servers.Server, call: tuple[str, ...], times: int) -> float:
    """Seconds of CPU for each call of a connection that is open already."""
    with node.client() as client:
        client.call("PING")
        before: float = node.cpu_seconds()
        for first in range(0, times, BATCH):
            client.pipeline([call] * min(BATCH, times - first))
        spent: float = node.cpu_seconds() - before
    return spent / times


def may_read(client: Client) -> bool:
    """Whether the user of a connection has the right that is given and taken away."""
    try:
        client.call("GET", "key")
        return True
    except ReplyError as error:
        if not str(error).startswith("NOPERM"):
            raise
        return False


def spread(directory: str) -> list[float]:
    """Milliseconds from a client's ACL SETUSER until it is answered, and holds on every node."""
    took = []
    with running(Cluster.ringfort(directory)) as group:
        with group.members[0].client() as client:
            client.call("ACL", "SETUSER", "reader", "on", ">password", "~*", "+@connection", "+get")
        readers = [member.client() for member in group.members]
        for reader in readers:
            reader.call("AUTH", "reader", "password")
        for number in range(CHANGES):
            with group.members[number % len(group.members)].client() as client:
                before = time.perf_counter()
                client.call("ACL", "SETUSER", "reader", "+get" if number % 2 else "-get")
                held = [may_read(reader) for reader in readers]
                took.append((time.perf_counter() - before) * 1e3)
            if held != [bool(number % 2)] * len(readers):
                raise Failed(f"a change was answered that did not hold everywhere: {held}")
    return sorted(took)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--users", type=positive(int), default=50, help="(default %(default)s)")
    parser.add_argument("--logins", type=positive(int), default=100_000, help="repeated logins (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    with running(servers.ringfort(directory)) as node:
        logins = [("AUTH", f"user:{number}", f"password {number}") for number in range(options.users)]
        with node.client() as client:
            for _, user, password in logins:
                client.call("ACL", "SETUSER", user, "on", f">{password}", "~*", "+@all")
        first = sum(cost(node, login, 1) for login in logins) / len(logins)
        later = cost(node, logins[0], options.logins)
        ping = cost(node, ("PING",), options.logins)
        resident = node.rss_bytes() / 2**20
    changes = spread(directory)
    print(f"first login: {first * 1e3:.1f} ms of CPU")
    print(f"later logins: {later * 1e6:.2f} µs; PING: {ping * 1e6:.2f} µs")
    print(f"{resident:.0f} MiB resident")
    p99 = changes[len(changes) * 99 // 100]
    print(f"a change of users until it holds on three nodes: {statistics.median(changes):.1f} ms, p99 {p99:.1f} ms")
