"""The rude clients. Each picks a dialogue, breaks it off at a random byte, and leaves in a random way."""

import collections
import enum
import heapq
import itertools
import random
import threading
import time
from collections.abc import Sequence

from harness.load import Steps
from harness.workloads.rude.dialogues import CASES, CLIENT_CASES, REPLICA_CASES, Case
from harness.workloads.rude.nodes import Node, Phase, Port
from harness.workloads.rude.operator import KILLABLE_PORTS, Ejection, Operator
from harness.workloads.rude.wire import Cut, Place, Refused, Wire

CLIENTS = 12
# Connections that one client keeps open without using them. All together stay below the usual limit of 1,024 open files.
PARKED_MAX = 40
PARKED_SECONDS = (0.002, 0.02, 0.2, 2.0)
# A node makes one full sync at a time, so one client plays all replicas, at this interval.
REPLICA_PAUSE_SECONDS = 0.5


class Ending(enum.Enum):
    RESET = "reset"
    CLOSE = "close"
    HALF_CLOSE = "half-close"
    STALL = "stall"
    VANISH = "vanish"


ENDING_WEIGHTS = (8, 4, 3, 3, 2)
EJECTED_SHARE = 0.03
WANTED_SHARE = 0.7
Event = Ending | Ejection | Place | Phase
EVENTS: list[Event] = [*Ending, *Ejection, *Place, Phase.PAUSED, Phase.STOPPING, Phase.STARTING]


class Tally:
    """What the clients have done. A case counts only if the node has accepted every step that leads to its state."""

    def __init__(self) -> None:
        self.connections = 0
        self.cases: collections.Counter[tuple[str, str]] = collections.Counter()
        self.events: collections.Counter[Event] = collections.Counter()
        self._lock = threading.Lock()

    def count(self, case: Case | None, *events: Event) -> None:
        with self._lock:
            self.connections += 1
            self.events.update(events)
            if case:
                self.cases[case.protocol, case.state.name] += 1

    def add(self, other: "Tally") -> None:
        self.connections += other.connections
        self.cases += other.cases
        self.events += other.events

    def missing_cases(self) -> list[Case]:
        return [case for case in CASES if not self.cases[case.protocol, case.state.name]]


class Crowd:
    def __init__(self, nodes: Sequence[Node], tally: Tally, operator: Operator | None = None) -> None:
        self._nodes, self._tally, self._operator = nodes, tally, operator
        self.is_over = threading.Event()
        # Rare cases that chance has left out so far. They are tried more often.
        self.wanted: list[Case] = []
        # A guess at the node that has the slot of the cluster port's clients.
        self._owner = nodes[0]

    def client(self, number: int, draw: random.Random) -> Steps:
        cases = CLIENT_CASES if number else REPLICA_CASES
        weights = list(itertools.accumulate(case.weight for case in cases))
        parked: list[tuple[float, int, Wire, bool]] = []
        try:
            for serial in itertools.count():
                # However a connection goes, the next one gets the same seed.
                own = random.Random(draw.getrandbits(64))
                wanted = [case for case in self.wanted if (case in REPLICA_CASES) == (cases is REPLICA_CASES)]
                # Most rare cases are expensive, so no two clients try the same.
                wanted = wanted[number - 1::CLIENTS - 1] if number else wanted
                case = own.choice(wanted) if wanted and own.random() < WANTED_SHARE else own.choices(cases, cum_weights=weights)[0]
                if kept := self._visit(case, own):
                    wire, resets = kept
                    heapq.heappush(parked, (time.monotonic() + own.choice(PARKED_SECONDS) * own.random(), serial, wire, resets))
                while parked and (len(parked) > PARKED_MAX or parked[0][0] <= time.monotonic()):
                    close(*heapq.heappop(parked)[2:])
                yield 1
                if cases is REPLICA_CASES and not wanted:
                    time.sleep(REPLICA_PAUSE_SECONDS)
        finally:
            for _, _, wire, resets in parked:
                close(wire, resets)

    def _visit(self, case: Case, draw: random.Random) -> tuple[Wire, bool] | None:
        """One connection. Returns it if it stays open for a while, and whether it ends with a reset then."""
        node = self._owner if case.tag and draw.random() < 0.8 else draw.choice(self._nodes)
        phase = node.phase
        try:
            wire = Wire(node, case.port, self.is_over)
        except OSError:
            # The node is down. The command notices if it should not be.
            time.sleep(0.005)
            return None
        phases = {phase} & {node.phase}
        try:
            place, is_reached = converse(wire, case, draw)
            places = [place]
        except (OSError, Refused):
            places, is_reached = [], False
            if case.tag and node is self._owner:
                self._owner = draw.choice(self._nodes)
        phases.add(node.phase)
        reached = case if is_reached else None
        if self._operator and is_reached and case.port in KILLABLE_PORTS and draw.random() < EJECTED_SHARE and self._operator.take(wire, case, draw):
            self._tally.count(reached, *places, *phases)
            return None
        ending, = draw.choices(list(Ending), ENDING_WEIGHTS)
        if ending is Ending.VANISH and case.port is Port.UNIX:
            ending = Ending.STALL
        self._tally.count(reached, ending, *places, *phases)
        return leave(wire, ending, draw)


def converse(wire: Wire, case: Case, draw: random.Random) -> tuple[Place, bool]:
    """Returns where the client broke off, and whether that was in the state of its case."""
    cut = Cut.drawn(draw)
    if case.port.is_tls and draw.random() < 0.2:
        wire.shake_hands(cut)
        return Place.HANDSHAKE, False
    wire.shake_hands()
    steps = case.steps(draw)
    last = len(steps) - 1 if draw.random() < 0.8 else draw.randrange(len(steps))
    for step in steps[:last]:
        wire.play(step)
    wire.play(steps[last], cut)
    # A client is not blocked, for example, until it has sent the whole command.
    return cut.place, last == len(steps) - 1 and cut.place is not Place.IN_REQUEST


def leave(wire: Wire, ending: Ending, draw: random.Random) -> tuple[Wire, bool] | None:
    if ending in (Ending.RESET, Ending.CLOSE):
        close(wire, ending is Ending.RESET)
        return None
    if ending is Ending.HALF_CLOSE:
        wire.half_close(notifies=draw.random() < 0.5)
    elif ending is Ending.VANISH:
        wire.vanish()
    # A host that comes back knows nothing of the connection, and resets it.
    return wire, ending is Ending.VANISH or draw.random() < 0.5


def close(wire: Wire, resets: bool) -> None:
    if resets:
        wire.reset()
    else:
        wire.socket.close()
