"""Endless scripts that have written, on one, three and five nodes, as a store and as a cache.

Each script is ended by SCRIPT KILL from the last node, and then by SIGKILL of the node that runs it. Targets: every node serves the earlier data
within 10 s, nothing of the script remains, and only that node has grown by more than 100 MB. A cache of one node loses its data with its process.
"""

import argparse
import time

from resp import Client, ReplyError, encode

from harness.cluster import Cluster, balanced, run_ringfort, running
from harness.errors import Failed
from harness.flags import positive
from harness.report import print_head, print_row, verdict
from harness.waiting import UNAVAILABLE, wait_until
from server import Server

SECONDS_MAX, GROWTH_MAX = 10, 100 << 20
RUN_SECONDS = 1.5
KEYS = [f"{{jobs}}:{name}" for name in ("count", "list", "bits", "queue")]
ELEMENTS = 200_000
PROFILES = {"store": ("everysec", []), "cache": ("none", ["--profile", "cache", "--maxmemory", "256mb"])}
# Each follows a write.
LOOPS = {
    "empty": "while true do end",
    "LPOS": "while not redis.call('LPOS', KEYS[2], 'missing') do end",
    "RPUSH": "while true do redis.call('RPUSH', KEYS[4], string.rep('x', 40)) end",
    "LINSERT": "while true do redis.call('LINSERT', KEYS[2], 'BEFORE', 'missing', 1) end",
    "BITCOUNT": "while true do redis.call('BITCOUNT', KEYS[3]) end",
    "SORT": "while true do redis.call('SORT', KEYS[2], 'LIMIT', 0, 1) end",
    "comparison": "local a = string.rep('x', 1e6) local b = a .. 'y' while a < b do end",
    "pattern": "local search = string.find search(string.rep('a', 20000), '.-.-.-b')",
    "undeclared": "while true do redis.call('INCR', KEYS[1] .. ':other') end",
}


def fill(client: Client) -> None:
    client.call("DEL", *KEYS)
    client.call("SET", KEYS[0], 7)
    client.call("SETBIT", KEYS[2], 40_000_000, 1)
    for first in range(0, ELEMENTS, 20_000):
        client.call("RPUSH", KEYS[1], *range(first, first + 20_000))


def wait_for_data(cluster: Cluster, members: list[Server]) -> None:
    """Each member must accept a write, and then have the data from before the script."""
    for member in members:
        def writes(at: Server = member) -> bool:
            return bool(cluster.call(at, "SET", "{jobs}:probe", 1, timeout=1))

        wait_until(f"{member.name} serves", writes, 6 * SECONDS_MAX, pause_seconds=0.02, retry_on=UNAVAILABLE, details=member.log_tail)
        found = [cluster.call(member, *words) for words in (("GET", KEYS[0]), ("LLEN", KEYS[1]), ("EXISTS", KEYS[3], f"{KEYS[0]}:other"))]
        if found != [b"7", ELEMENTS, 0]:
            raise Failed(f"{member.name} has {found}")


def end_script(cluster: Cluster, loop: str, kills_node: bool) -> tuple[float, int]:
    """Returns the seconds until the data is served, and the largest growth of a node that did not run the script."""
    members = cluster.members
    before = [(member.cpu_seconds(), member.rss_bytes()) for member in members]
    with cluster.client() as client:
        client.send_raw(encode(("EVAL", f"redis.call('INCR', KEYS[1]) {loop}", len(KEYS), *KEYS)))
        time.sleep(RUN_SECONDS)
        used = [(member.cpu_seconds() - cpu, member.rss_bytes() - rss, member) for member, (cpu, rss) in zip(members, before, strict=True)]
        *others, (_, _, busy) = sorted(used, key=lambda it: it[0])
        began = time.monotonic()
        if kills_node:
            busy.kill()
            if not others:
                busy.start()
        else:
            cluster.call(members[-1], "SCRIPT", "KILL")
        wait_for_data(cluster, [it for it in members if it.running()])
        seconds = time.monotonic() - began
        if not kills_node and not (isinstance(reply := client.read(), ReplyError) and "killed" in str(reply)):
            raise Failed(f"the script was answered {reply!r}")
    if not busy.running():
        busy.start()
        wait_for_data(cluster, members)
        wait_until("all replicas are back", lambda: run_ringfort("status", "--check", "--http", f"127.0.0.1:{busy.http_port}"), 120, retry_on=(Failed,))
    return seconds, max((growth for _, growth, _ in others), default=0)


def measure(directory: str, nodes: int, profile: str, loops: list[str]) -> int:
    """Prints a row for each loop, and returns the number of missed targets."""
    durability, flags = PROFILES[profile]
    flags = [*flags, "--busy-reply-threshold", "500", "--script-instructions-max", str(10**13)]
    cluster = balanced(directory, nodes, flags, durability) if nodes >= 3 else Cluster.ringfort(directory, nodes, flags, durability=durability)
    missed = 0
    with running(cluster):
        with cluster.client() as client:
            fill(client)
        for name in loops:
            ends = [end_script(cluster, LOOPS[name], kills_node) for kills_node in (False, True)[: 1 if (nodes, profile) == (1, "cache") else 2]]
            seconds, growth = [it[0] for it in ends], max(it[1] for it in ends)
            holds = max(seconds) <= SECONDS_MAX and growth <= GROWTH_MAX
            print_row(str(nodes), profile, name, *([f"{it:.2f}" for it in seconds] + [""])[:2], f"{growth / 1e6:.0f}", verdict(holds))
            missed += not holds
    return missed


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--nodes", nargs="+", type=positive(int), default=[1, 3, 5], help="cluster sizes (default 1 3 5)")
    parser.add_argument("--profiles", nargs="+", choices=list(PROFILES), default=list(PROFILES), help="(default both)")
    parser.add_argument("--loops", nargs="+", choices=list(LOOPS), default=list(LOOPS), help="(default all)")


def run(options: argparse.Namespace, directory: str) -> int:
    print_head("nodes", "profile", "loop", "seconds after SCRIPT KILL", "after SIGKILL", "growth of other nodes, MB", "")
    return sum(measure(directory, nodes, profile, options.loops) for nodes in options.nodes for profile in options.profiles)
