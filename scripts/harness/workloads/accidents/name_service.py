"""A DNS server for A records (RFC 1035) whose answers an accident can change. Knows nothing of nodes."""

import socket
import struct
import threading
from collections.abc import Callable
from typing import NamedTuple

PORT = 53
HEADER_BYTES = 12
TYPE_A = 1
RESPONSE_FLAGS, NXDOMAIN = 0x8580, 3
# A compressed name that points to the question's.
QUESTION_NAME = 0xC000 | HEADER_BYTES


class Answer(NamedTuple):
    # None: the name does not exist.
    address: str | None
    delay_seconds: float = 0.0


# Maps the address of the asker and a name to the answer, or to None for no response.
Resolver = Callable[[str, str], Answer | None]


class NameService:
    """Serves in a background thread until the process ends."""

    def __init__(self, address: str, resolver: Resolver) -> None:
        self.resolver = resolver
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._socket.bind((address, PORT))
        threading.Thread(target=self._serve, daemon=True).start()

    def _serve(self) -> None:
        while True:
            query, asker = self._socket.recvfrom(4096)
            name, question = parse_question(query)
            if answer := self.resolver(asker[0], name):
                timer = threading.Timer(answer.delay_seconds, self._socket.sendto, (response(query[:2], question, answer.address), asker))
                timer.daemon = True
                timer.start()


def parse_question(query: bytes) -> tuple[str, bytes]:
    """The name, and the whole question section, which ends with the type and the class."""
    labels, at = [], HEADER_BYTES
    while length := query[at]:
        labels.append(query[at + 1:at + 1 + length].decode())
        at += 1 + length
    return ".".join(labels), query[HEADER_BYTES:at + 5]


def response(query_id: bytes, question: bytes, address: str | None) -> bytes:
    record = b""
    if address and int.from_bytes(question[-4:-2]) == TYPE_A:
        record = struct.pack("!HHHIH", QUESTION_NAME, TYPE_A, 1, 0, 4) + socket.inet_aton(address)
    return query_id + struct.pack("!5H", RESPONSE_FLAGS | (0 if address else NXDOMAIN), 1, bool(record), 0, 0) + question + record
