"""A TCP relay on loopback that delays both directions, for kernels without netem and users without root.

It runs in a process of its own, so that a busy script cannot add to the delay. It never drops or reorders bytes, and limits no bandwidth.
"""

import collections
import contextlib
import multiprocessing
import select
import signal
import socket
import struct
import time
from dataclasses import dataclass, field
from typing import Self

import server as servers

READ_BYTES = 1 << 18
# Per direction of a connection. Beyond it the relay stops reading, and TCP slows the sender down.
IN_TRANSIT_BYTES_MAX = 16 << 20
DELAY_MESSAGE = struct.Struct("d")


class DelayRelay:
    """Call `route` for each target, then enter the context. The delay starts at zero."""

    def __init__(self) -> None:
        self._targets: dict[socket.socket, int] = {}
        self._control, self._remote_control = socket.socketpair()
        self._process = multiprocessing.get_context("fork").Process(target=self._serve, daemon=True)

    def route(self, target_port: int) -> int:
        """Returns a new port whose connections are relayed to `target_port`."""
        port: int = servers.free_port()
        self._targets[socket.create_server((servers.Server.host, port))] = target_port
        return port

    def __enter__(self) -> Self:
        self._process.start()
        for inherited in (self._remote_control, *self._targets):
            inherited.close()
        return self

    def set_delay(self, one_way_seconds: float) -> None:
        """Applies to all bytes that are sent after this call returns."""
        self._control.sendall(DELAY_MESSAGE.pack(one_way_seconds))
        if not self._control.recv(1):
            raise ConnectionError("the delay relay has ended")

    def __exit__(self, *_: object) -> None:
        self._control.close()
        self._process.kill()
        self._process.join()

    def _serve(self) -> None:
        # With this copy closed, the relay sees the end of the control socket however the script ends.
        self._control.close()
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        _Loop(self._remote_control, self._targets).run()


@dataclass(eq=False)
class _Direction:
    """One half of a relayed connection."""

    source: socket.socket
    sink: socket.socket
    # Read from the source and not yet written to the sink.
    in_transit_bytes: int = 0
    # The part of those whose delay is over.
    due: bytearray = field(default_factory=bytearray)
    source_ended: bool = False
    end_is_due: bool = False


class _Loop:
    """The relay's process."""

    def __init__(self, control: socket.socket, targets: dict[socket.socket, int]) -> None:
        self.control = control
        self.targets = targets
        self.delay_seconds = 0.0
        self.by_source: dict[socket.socket, _Direction] = {}
        # One queue for all connections keeps the order even when the delay shrinks. Empty data marks the end of a stream.
        self.delayed: collections.deque[tuple[float, _Direction, bytes]] = collections.deque()

    def run(self) -> None:
        while True:
            self.deliver()
            directions = self.by_source.values()
            sources = [it.source for it in directions if not it.source_ended and it.in_transit_bytes < IN_TRANSIT_BYTES_MAX]
            full_sinks = [it.sink for it in directions if it.due]
            timeout = max(0.0, self.delayed[0][0] - time.monotonic()) if self.delayed else None
            # Unlike poll and epoll, select does not round its timeout up to a millisecond.
            for ready in select.select([self.control, *self.targets, *sources], full_sinks, [], timeout)[0]:
                if ready in self.by_source:
                    self.read(self.by_source[ready])
                elif ready in self.targets:
                    self.accept(ready)
                elif message := self.control.recv(DELAY_MESSAGE.size):
                    (self.delay_seconds,) = DELAY_MESSAGE.unpack(message)
                    self.control.sendall(b"+")
                else:
                    return

    def accept(self, listener: socket.socket) -> None:
        caller, _ = listener.accept()
        try:
            target = socket.create_connection((servers.Server.host, self.targets[listener]), timeout=1)
        except OSError:
            caller.close()
            return
        for source, sink in ((caller, target), (target, caller)):
            source.setblocking(False)
            source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.by_source[source] = _Direction(source, sink)

    def read(self, direction: _Direction) -> None:
        try:
            data = direction.source.recv(READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        direction.source_ended = not data
        direction.in_transit_bytes += len(data)
        self.delayed.append((time.monotonic() + self.delay_seconds, direction, data))

    def deliver(self) -> None:
        now = time.monotonic()
        while self.delayed and self.delayed[0][0] <= now:
            _, direction, data = self.delayed.popleft()
            direction.due += data
            direction.end_is_due = not data
        for direction in [it for it in self.by_source.values() if it.due or it.end_is_due]:
            self.write(direction)

    def write(self, direction: _Direction) -> None:
        """A connection is closed in both directions once either has ended: nodes do not use half-open connections."""
        try:
            with contextlib.suppress(BlockingIOError):
                sent = direction.sink.send(direction.due)
                del direction.due[:sent]
                direction.in_transit_bytes -= sent
            is_over = direction.end_is_due and not direction.due
        except OSError:
            is_over = True
        if is_over:
            for end in (direction.source, direction.sink):
                self.by_source.pop(end, None)
                end.close()
