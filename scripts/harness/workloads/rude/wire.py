"""A connection that can break off at any byte on the wire, also inside a TLS handshake or record."""

import contextlib
import ctypes
import enum
import random
import socket
import ssl
import struct
import threading
import time
from typing import NamedTuple

from harness.workloads.rude.dialogues import Step, is_refusal
from harness.workloads.rude.nodes import Node, Port

# A rude client waits no longer for a reply. Finding hangs is the job of the well-behaved clients.
PATIENCE_SECONDS = 10.0
# A node may stop reading, and may never answer a blocked client.
SEND_SECONDS = 1.0
LISTEN_SECONDS = 0.004
READ_BYTES = 1 << 16
HANDSHAKE_REPLY_BYTES = 1200
SO_ATTACH_FILTER = 26
# A socket filter of one instruction, `ret #0`, which drops every packet.
DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 0x06, 0, 0, 0))


class Place(enum.Enum):
    HANDSHAKE = "in the TLS handshake"
    IN_REQUEST = "in a request"
    BEFORE_REPLY = "before a reply"
    IN_REPLY = "in a reply"
    AFTER_REPLY = "after a reply"


class Cut(NamedTuple):
    place: Place
    # How much of the request or reply passes, from 0 to 1.
    share: float

    @classmethod
    def drawn(cls, draw: random.Random) -> "Cut":
        place, = draw.choices((Place.IN_REQUEST, Place.BEFORE_REPLY, Place.IN_REPLY, Place.AFTER_REPLY), (2, 4, 2, 2))
        # The first and last bytes of a large message would hardly ever be drawn otherwise.
        return cls(place, draw.choice((draw.random(), draw.random(), draw.random() ** 8, 1 - draw.random() ** 8)))


WHOLE = Cut(Place.AFTER_REPLY, 1)


class Refused(Exception):
    """The node answered with an error, or closed the connection."""


class Wire:
    def __init__(self, node: Node, port: Port, is_over: threading.Event) -> None:
        self.node, self.port, self._is_over = node, port, is_over
        self.socket = node.connect(port)
        self._set_timeout(socket.SO_SNDTIMEO, SEND_SECONDS)
        self._receive_seconds = 0.0
        self._tls: ssl.SSLObject | None = None
        if port.is_tls:
            self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
            self._tls = node.tls.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")

    def shake_hands(self, cut: Cut = WHOLE) -> None:
        """A cut in a request hits the client's first flight, one in a reply the node's, and one before a reply the client's second."""
        while self._tls:
            try:
                self._tls.do_handshake()
                return self._send(self._outgoing.read(), cut.share if cut.place is Place.BEFORE_REPLY else 1)
            except ssl.SSLWantReadError:
                if cut.place is Place.IN_REQUEST:
                    return self._send(self._outgoing.read(), cut.share)
                self._send(self._outgoing.read(), 1)
                if cut.place is Place.IN_REPLY:
                    self._receive(1 + int(cut.share * HANDSHAKE_REPLY_BYTES))
                    return None
                self._incoming.write(self._receive(READ_BYTES))

    def play(self, step: Step, cut: Cut = WHOLE) -> None:
        request = step.request
        if self._tls and request:
            self._tls.write(request)
            request = self._outgoing.read()
        self._send(request, cut.share if cut.place is Place.IN_REQUEST else 1)
        if cut.place is Place.IN_REPLY:
            self._read(step, 1 + int(cut.share * step.reply_bytes))
        elif cut.place is Place.AFTER_REPLY:
            self._read(step, 1 << 40)

    def half_close(self, notifies: bool) -> None:
        with contextlib.suppress(OSError):
            if self._tls and notifies:
                with contextlib.suppress(ssl.SSLError):
                    self._tls.unwrap()
                self._send(self._outgoing.read(), 1)
            self.socket.shutdown(socket.SHUT_WR)

    def vanish(self) -> None:
        """Drops all further packets without acknowledging them, like a host that has lost power."""
        self.socket.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(DROP_ALL)))

    def reset(self) -> None:
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.socket.close()

    def _send(self, data: bytes, share: float) -> None:
        self.socket.sendall(memoryview(data)[:int(share * len(data))])

    def _read(self, step: Step, bytes_max: int) -> None:
        reply, deadline = bytearray(), time.monotonic() + PATIENCE_SECONDS
        while bytes_max > 0:
            # A full sync runs at the lowest priority, and the node sends keep-alives meanwhile.
            if self._is_over.is_set() or time.monotonic() > deadline:
                raise TimeoutError
            try:
                received = self._receive(min(bytes_max, READ_BYTES), PATIENCE_SECONDS if step.is_answered else LISTEN_SECONDS)
            except BlockingIOError:
                if step.is_answered:
                    raise
                return
            bytes_max -= len(received)
            reply += self._decrypt(received)
            if is_refusal(reply):
                raise Refused(bytes(reply[:100]))
            if step.is_answered(reply) if step.is_answered else len(reply) >= step.reply_bytes:
                return

    def _set_timeout(self, option: int, seconds: float) -> None:
        # Python's own timeouts would double the system calls.
        self.socket.setsockopt(socket.SOL_SOCKET, option, struct.pack("ll", *divmod(int(seconds * 1e6), 1_000_000)))

    def _receive(self, bytes_max: int, seconds: float = PATIENCE_SECONDS) -> bytes:
        if seconds != self._receive_seconds:
            self._receive_seconds = seconds
            self._set_timeout(socket.SO_RCVTIMEO, seconds)
        if received := self.socket.recv(bytes_max):
            return received
        raise Refused("closed")

    def _decrypt(self, received: bytes) -> bytes:
        if not self._tls:
            return received
        self._incoming.write(received)
        parts = []
        with contextlib.suppress(ssl.SSLWantReadError):
            while part := self._tls.read(READ_BYTES):
                parts.append(part)
        return b"".join(parts)
