"""Chooses key names by the shard they hash to and the node that leads it. Assumes the default number of shards."""

import json
import random
import urllib.request
from typing import Any

from fault_nodes import SHARDS, SLOTS, slot

from harness.cluster import Cluster
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_until


def shard(key: str) -> int:
    """The shard of a key without a hash tag."""
    return int(slot(key)) * SHARDS // SLOTS


def shard_leaders(http_address: str) -> list[tuple[int, int, dict[str, Any]]]:
    """The first slot, the last slot and the leading node of each shard, once all have one."""
    found: list[tuple[int, int, dict[str, Any]]] = []

    def get(path: str) -> Any:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{http_address}{path}", timeout=5) as response:
            return json.load(response)

    def are_led() -> bool:
        nodes, shards = {it["id"]: it for it in get("/v1/cluster")["nodes"]}, get("/v1/shards")
        found[:] = [(it["slots"][0], it["slots"][1], nodes[it["leader"]]) for it in shards if it["leader"] in nodes]
        return len(found) == len(shards)

    wait_until("every shard has a leader", are_led, 30, retry_on=UNAVAILABLE)
    return found


class Keys:
    """Draws unused key names for a running group. Nodes are numbered as in `group.members`."""

    def __init__(self, group: Cluster, draw: random.Random) -> None:
        self.nodes = len(group.members)
        self._draw = draw
        self._last_shard: dict[int, int] = {}
        self._leaders = [0] * SLOTS
        if self.nodes > 1:
            ports = [member.port for member in group.members]
            for first, last, leader in shard_leaders(f"127.0.0.1:{group.members[0].http_port}"):
                self._leaders[first:last + 1] = [ports.index(leader["port"])] * (last + 1 - first)
        self.leading = sorted(set(self._leaders))
        if len(self.leading) not in (1, self.nodes):
            raise Failed("a node leads no shard")

    def led_by(self, node: int) -> str:
        """A key that node `node % nodes` leads, or the only leader. Two consecutive keys never share a shard."""
        node = self.leading[node % len(self.leading)]
        while True:
            key = f"k{self._draw.getrandbits(48):012x}"
            if self._leaders[slot(key)] == node and shard(key) != self._last_shard.get(node):
                self._last_shard[node] = shard(key)
                return key

    def spread(self, count: int, first_node: int = 0) -> list[str]:
        """Keys that the nodes lead in turn."""
        return [self.led_by(first_node + number) for number in range(count)]
