"""Many clients in one thread, each of which sends a prepared request and waits for its reply.

Replies are not parsed, so that Python keeps up with the servers. Each protocol has a function that tells whether a reply is whole, and
raises `Failed` if it is an error.
"""

import contextlib
import itertools
import re
import select
import socket
import ssl
import time
from collections.abc import Callable, Sequence

from resp import encode

from harness.errors import Failed

CLIENTS = 40
CHANNEL = "news"
REPLY_SECONDS_MAX = 20

# Keeps the clients busy for so many seconds, and returns the number of requests.
Load = Callable[[float], int]
IsWhole = Callable[[bytes], bool]

_TLS = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
_TLS.check_hostname, _TLS.verify_mode = False, ssl.CERT_NONE


def resp_is_whole(replies: int) -> IsWhole:
    """For a pipeline of so many commands. It counts lines, so only a lone bulk string, such as INFO's, may contain a line break."""

    def is_whole(data: bytes) -> bool:
        if not data.endswith(b"\r\n"):
            return False
        is_lone = replies == 1 and not data.startswith(b"*")
        if data.startswith(b"-") or (not is_lone and b"\r\n-" in data):
            raise Failed(next(line for line in data.split(b"\r\n") if line.startswith(b"-")).decode(errors="replace"))
        if is_lone:
            header = data.index(b"\r")
            return not data.startswith(b"$") or data.startswith(b"$-") or len(data) >= header + int(data[1:header]) + 4
        data = b"\n" + data
        elements = sum(map(int, re.findall(rb"\n\*(\d+)", data)))
        return data.count(b"\r\n") == replies + elements + data.count(b"\n$") - data.count(b"\n$-")

    return is_whole


def http_is_whole(data: bytes) -> bool:
    end = data.find(b"\r\n\r\n")
    if end < 0:
        return False
    if not data.startswith(b"HTTP/1.1 2"):
        raise Failed(data[:200].decode(errors="replace"))
    length = re.search(rb"content-length: (\d+)", data[:end].lower())
    return len(data) >= end + 4 + (int(length[1]) if length else 0)


def memcached_is_whole(data: bytes) -> bool:
    if data.startswith((b"ERROR", b"CLIENT_ERROR", b"SERVER_ERROR")):
        raise Failed(data[:200].decode(errors="replace"))
    return data.endswith((b"END\r\n", b"STORED\r\n"))


def connect(port: int, tls: bool = False) -> socket.socket:
    connection = socket.socket()
    connection.connect(("127.0.0.1", port))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return _TLS.wrap_socket(connection) if tls else connection


def persistent(stack: contextlib.ExitStack, ports: Sequence[int], pool: Sequence[bytes], is_whole: IsWhole, tls: bool = False, subscribers: int = 0) -> Load:
    """Clients that are spread over the ports and take their requests from the pool. The subscribers read what is published to `CHANNEL`."""
    poll, requests = stack.enter_context(select.epoll()), itertools.cycle(pool)
    clients: dict[int, socket.socket] = {}
    listeners: dict[int, socket.socket] = {}
    for number in range(CLIENTS + subscribers):
        connection = stack.enter_context(connect(ports[number % len(ports)], tls))
        if number >= CLIENTS:
            connection.sendall(encode(("SUBSCRIBE", CHANNEL)))
            connection.recv(100)
        (clients if number < CLIENTS else listeners)[connection.fileno()] = connection
        poll.register(connection, select.EPOLLIN)

    def load(seconds: float) -> int:
        end, done, received = time.monotonic() + seconds, 0, dict.fromkeys(clients, b"")
        for client in clients.values():
            client.sendall(next(requests))
        while ready := poll.poll(REPLY_SECONDS_MAX if received else 0.002):
            goes_on = time.monotonic() < end
            for descriptor, _ in ready:
                data = clients[descriptor].recv(120_000) if descriptor in clients else listeners[descriptor].recv(1 << 22)
                if not data:
                    raise Failed("a connection was closed")
                if descriptor in listeners:
                    continue
                received[descriptor] += data
                if not is_whole(received[descriptor]):
                    continue
                done += 1
                del received[descriptor]
                if goes_on:
                    received[descriptor] = b""
                    clients[descriptor].sendall(next(requests))
        if received:
            raise Failed(f"no reply for {REPLY_SECONDS_MAX} s")
        return done

    return load


def visitors(ports: Sequence[int], requests: Sequence[bytes], tls: bool) -> Load:
    """Clients that connect, send these requests in turn, and close, as PHP does without persistent connections. Ten at a time."""

    def load(seconds: float) -> int:
        end, done = time.monotonic() + seconds, 0
        while time.monotonic() < end:
            with contextlib.ExitStack() as stack:
                connections = [stack.enter_context(connect(ports[number % len(ports)], tls)) for number in range(10)]
                for request in requests:
                    for connection in connections:
                        connection.sendall(request)
                    for connection in connections:
                        if not (reply := connection.recv(1000)).startswith((b"+", b"$")):
                            raise Failed(f"{request!r} got {reply!r}")
            done += len(connections)
        return done

    return load
