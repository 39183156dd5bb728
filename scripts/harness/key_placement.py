"""Chooses key names by the shard they hash to and the node that leads it. Assumes the default number of shards."""

import random

import groups
from fault_nodes import SHARDS, SLOTS, slot
from resp import Client

from harness.errors import Failed


def shard(key: str) -> int:
    """The shard of a key without a hash tag."""
    return int(slot(key)) * SHARDS // SLOTS


class Keys:
    """Draws unused key names for a running group. Nodes are numbered as in `group.members`."""

    def __init__(self, group: groups.Group, draw: random.Random) -> None:
        self.nodes = len(group.members)
        self._draw = draw
        self._last_shard: dict[int, int] = {}
        self._leaders = [0] * SLOTS
        if self.nodes > 1:
            ports = [member.cluster_port for member in group.members]
            with Client(ports[0]) as client:
                for first, last, (_, port, *_), *_ in client.call("CLUSTER", "SLOTS"):
                    self._leaders[first:last + 1] = [ports.index(port)] * (last + 1 - first)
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
