"""New clusters form with --bootstrap-expect, although their founders fail.

  faults   founders crash or lose their disk while the cluster forms; also with five founders in zones, with durability none, and with
           founders that run a released version. Each scenario writes keys, kills a node and reads them back
  time     prints the seconds until three nodes are ready, and until all shards are replicated
"""

import argparse
import json
import os
import random
import shutil
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any

from harness.cluster import Cluster
from harness.flags import positive
from harness.waiting import UNAVAILABLE, wait_until
from server import Server

SHORT_DEFAULTS = {"rounds": 1, "shards": 64}
WAIT_SECONDS_MAX = 600.0
KEYS = [f"key:{number}" for number in range(100)]
FEW_SHARDS = ["--shards", "16"]


# Nodes are unavailable at any moment of these scenarios.
until = partial(wait_until, seconds=WAIT_SECONDS_MAX, retry_on=UNAVAILABLE)


def get(node: Server, path: str) -> bytes:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"http://127.0.0.1:{node.http_port}{path}", timeout=20) as answer:
        return bytes(answer.read())


def overview(node: Server) -> Any:
    return json.loads(get(node, "/v1/cluster"))


def is_replicated(nodes: Sequence[Server]) -> bool:
    view = overview(nodes[0])
    voting = sum(node["state"] == "up" and node["votes"] > 0 for node in view["nodes"])
    led = sum(node["leads"] for node in view["nodes"])
    is_meta_short = any("meta group" in problem for problem in view["problems"])
    return (voting, led, view["shards_short"]) == (len(nodes), view["shards"], 0) and not is_meta_short


def wait_ready(nodes: Sequence[Server]) -> None:
    for node in nodes:
        until(f"{node.name} is ready", partial(get, node, "/readyz"))


@contextmanager
def founders(directory: str, count: int, flags: Sequence[str], durability: str = "everysec") -> Iterator[list[Server]]:
    """Nodes that are not started yet."""
    group = Cluster.ringfort(tempfile.mkdtemp(dir=directory), count, flags, durability=durability)
    try:
        yield group.members
    except Exception:
        print(group.log_tail(), file=sys.stderr)
        raise
    finally:
        group.kill()


def measure(directory: str, shards: int) -> None:
    with founders(directory, 3, ["--shards", str(shards)]) as nodes:
        began = time.monotonic()
        for node in nodes:
            node.spawn()
        wait_ready(nodes)
        ready = time.monotonic() - began
        until("all shards are replicated", partial(is_replicated, nodes), pause_seconds=0.25)
        replicated = time.monotonic() - began
        leads = [node["leads"] for node in overview(nodes[0])["nodes"]]
        print(f"{shards} shards: ready after {ready:.1f} s, replicated after {replicated:.1f} s, leaders per node {leads}")


def has_all_keys(node: Server) -> bool:
    with node.client() as client:
        values = [client.call("GET", key) for key in KEYS]
    assert all(values), "acknowledged keys are lost"
    return True


def write_keys(node: Server) -> bool:
    with node.client() as client:
        return all(client.call("SET", key, "value") for key in KEYS)


def check_loss_of(victim: Server, nodes: Sequence[Server]) -> None:
    survivor = next(node for node in nodes if node is not victim)
    until("the keys are written", partial(write_keys, survivor))
    victim.kill()
    until("the keys are read", partial(has_all_keys, survivor))


def start_until_founded(nodes: Sequence[Server], count: int) -> None:
    """Returns as soon as `count` nodes have stored the topology, which is far larger than a pledge."""
    for node in nodes:
        node.spawn()
    states = [os.path.join(node.directory, "cluster-state") for node in nodes]
    until("the cluster is founded", lambda: sum(os.path.getsize(state) > 500 for state in states) >= count, pause_seconds=0.001)


def crashes(directory: str, draw: random.Random, durability: str) -> None:
    with founders(directory, 3, FEW_SHARDS, durability) as nodes:
        start_until_founded(nodes, draw.randrange(4))
        time.sleep(draw.choice([0, 0.01, 0.1, 0.4]))
        victims = draw.sample(nodes, draw.randint(1, 3))
        for node in victims:
            node.kill()
        for node in victims:
            node.spawn()
        wait_ready(nodes)
        if durability == "none":
            until("lost replicas are replaced", lambda: write_keys(nodes[0]) and is_replicated(nodes))
        check_loss_of(draw.choice(nodes), nodes)


def lost_disk(directory: str, draw: random.Random) -> None:
    with founders(directory, 3, FEW_SHARDS) as nodes:
        start_until_founded(nodes, 2)
        victim = draw.choice(nodes)
        victim.kill()
        shutil.rmtree(victim.directory)
        os.mkdir(victim.directory)
        victim.spawn()
        wait_ready(nodes)
        until("the lost node is replaced", partial(is_replicated, nodes))
        check_loss_of(draw.choice(nodes), nodes)


def five_in_zones(directory: str, draw: random.Random) -> None:
    with founders(directory, 5, FEW_SHARDS) as nodes:
        for node, zone in zip(nodes, "aabbc", strict=True):
            node.spawn(["--zone", zone])
        wait_ready(nodes)
        until("the keys are written", partial(write_keys, nodes[4]))
        for node in draw.choice([nodes[:2], nodes[2:4]]):
            node.kill()
        until("the keys are read without a whole zone", partial(has_all_keys, nodes[4]))


def older_founders(directory: str, draw: random.Random, program: str) -> None:
    with founders(directory, 3, FEW_SHARDS) as nodes:
        for node in nodes[draw.randint(1, 2):]:
            node.binary = program
        for node in nodes:
            node.spawn()
        wait_ready(nodes)
        check_loss_of(draw.choice(nodes), nodes)


def faults(directory: str, rounds: int, seed: int, older: str | None) -> None:
    scenarios: dict[str, Callable[[str, random.Random], None]] = {
        "crashes": partial(crashes, durability="everysec"),
        "crashes without a disk": partial(crashes, durability="none"),
        "lost disk": lost_disk,
        "five founders in zones": five_in_zones,
    }
    if older:
        scenarios["older founders"] = partial(older_founders, program=os.path.abspath(older))
    for round_seed in range(seed, seed + rounds):
        for name, scenario in scenarios.items():
            print(f"seed {round_seed}, {name}: ", end="", flush=True)
            began = time.monotonic()
            scenario(directory, random.Random(round_seed))
            print(f"passed in {time.monotonic() - began:.1f} s")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("part", nargs="?", choices=["faults", "time"], default="faults")
    parser.add_argument("--rounds", type=positive(int), default=5, help="of faults, each with the next seed (default %(default)s)")
    parser.add_argument("--older", metavar="PROGRAM", help="a released ringfort, which some founders run in a further scenario of faults")
    parser.add_argument("--shards", type=positive(int), default=1024, help="of time (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    if options.part == "time":
        measure(directory, options.shards)
    else:
        faults(directory, options.rounds, options.seed, options.older)
