"""Ends rude clients from the node's side, with CLIENT KILL and `timeout`, and holds them up with CLIENT PAUSE.

These clients neither read nor close, so the node must get rid of them by itself.
"""

import collections
import enum
import random
import re
import time
from collections.abc import Sequence
from dataclasses import dataclass

from harness.errors import Failed
from harness.load import Steps
from harness.workloads.rude.dialogues import Case
from harness.workloads.rude.nodes import HANG_SECONDS, Node, Phase, Port
from harness.workloads.rude.wire import Wire

# The clients that CLIENT LIST shows with an address of their own.
KILLABLE_PORTS = (Port.PLAIN, Port.TLS, Port.CLUSTER, Port.TLS_CLUSTER, Port.MEMCACHED, Port.TLS_MEMCACHED)
TIMEOUT_SECONDS = 2
VICTIMS_MAX = 100
ROUND_SECONDS = 0.1
ROUNDS_PER_PAUSE = 20


class Ejection(enum.Enum):
    KILL = "CLIENT KILL"
    TIMEOUT = "timeout"


@dataclass
class Victim:
    wire: Wire
    case: Case
    ejection: Ejection
    address: str
    deadline: float
    # Until then, its absence from CLIENT LIST may mean that the node has not accepted it yet.
    was_listed: bool = False

    @property
    def local_address(self) -> str:
        return f"{self.wire.node.server.host}:{self.wire.node.ports[self.wire.port]}"


class Operator:
    def __init__(self, nodes: Sequence[Node], has_timeout: bool) -> None:
        self._nodes, self._has_timeout = nodes, has_timeout
        self._arrived: collections.deque[Victim] = collections.deque()
        self._victims: list[Victim] = []
        self.ejected: collections.Counter[Ejection] = collections.Counter()
        for node in nodes:
            node.call("CONFIG", "SET", "timeout", TIMEOUT_SECONDS if has_timeout else 0)

    def take(self, wire: Wire, case: Case, draw: random.Random) -> bool:
        """Takes over a connection, if there is room. Any thread may call this."""
        if len(self._arrived) + len(self._victims) >= VICTIMS_MAX:
            return False
        ejection = Ejection.TIMEOUT if self._has_timeout and case.state.times_out and draw.random() < 0.5 else Ejection.KILL
        host, port = wire.socket.getsockname()
        self._arrived.append(Victim(wire, case, ejection, f"{host}:{port}", time.monotonic() + HANG_SECONDS))
        return True

    def work(self, _number: int, draw: random.Random) -> Steps:
        while True:
            self._pause(draw.choice(self._nodes), draw)
            for _ in range(ROUNDS_PER_PAUSE):
                self._eject()
                yield 1

    def finish(self) -> None:
        """Waits until the nodes have closed all the connections that were taken over."""
        while self._arrived or self._victims:
            self._eject()

    def _pause(self, node: Node, draw: random.Random) -> None:
        milliseconds = draw.randrange(20, 120)
        node.call("CLIENT", "PAUSE", milliseconds, draw.choice(("WRITE", "ALL")))
        node.phase = Phase.PAUSED
        time.sleep(milliseconds / 1000)
        node.phase = Phase.SERVING

    def _eject(self) -> None:
        time.sleep(ROUND_SECONDS)
        while self._arrived:
            self._victims.append(self._arrived.popleft())
        for node in self._nodes:
            if victims := [victim for victim in self._victims if victim.wire.node is node]:
                lines = re.finditer(r"^id=(\d+) addr=(\S+) laddr=(\S+) .*", node.call("CLIENT", "LIST").decode(), re.MULTILINE)
                listed = {(line[2], line[3]): line for line in lines}
                for victim in victims:
                    self._follow(victim, listed.get((victim.address, victim.local_address)))

    def _follow(self, victim: Victim, line: re.Match[str] | None) -> None:
        node = victim.wire.node
        if not line:
            self.ejected[victim.ejection] += victim.was_listed
            self._victims.remove(victim)
            victim.wire.reset()
        elif time.monotonic() > victim.deadline:
            raise Failed(f"{victim.ejection.value} does not end a client of {node.server.name} ({victim.case.protocol}, {victim.case.state.name}): {line[0]}")
        elif not victim.was_listed:
            victim.was_listed = True
            if victim.ejection is Ejection.KILL:
                node.call("CLIENT", "KILL", "ID", line[1])
