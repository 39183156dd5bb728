"""Replays how Jedis 5 connects, pipelines and closes, because neither Debian nor conda-forge has a Java client for Redis.

Takes PORT and PASSWORD from the environment.
"""

import os
import socket
import struct
import time
from typing import Any

from resp import Client, encode

# Jedis sends whenever its output buffer of this size is full, wherever in a command that is.
BUFFER_BYTES = 8192
WAIT_SECONDS = 10.0

Words = list[str]


def connect(protocol: int, name: str) -> Client:
    """Its sockets linger for 0 seconds, so every close is a reset. It never sends QUIT."""
    client = Client(int(os.environ["PORT"]))
    client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    password = os.environ["PASSWORD"]
    client.call(*(["HELLO", "3", "AUTH", "default", password] if protocol == 3 else ["AUTH", password]))
    setup = [["CLIENT", "SETNAME", name], ["CLIENT", "SETINFO", "LIB-NAME", "jedis"], ["CLIENT", "SETINFO", "LIB-VER", "5.2.0"]]
    assert pipeline(client, setup) == [b"OK"] * 3
    assert client.call("SELECT", "1") == b"OK"
    return client


def send(client: Client, commands: list[Words]) -> None:
    data = b"".join(map(encode, commands))
    for start in range(0, len(data), BUFFER_BYTES):
        client.send_raw(data[start:start + BUFFER_BYTES])


def pipeline(client: Client, commands: list[Words]) -> list[Any]:
    """It reads nothing until all is written."""
    send(client, commands)
    return [client.read() for _ in commands]


def pipeline_and_transact(protocol: int) -> None:
    with connect(protocol, "jedis-pool") as client:
        value, count = "v" * 1000, 10_000
        replies = pipeline(client, [words for number in range(count) for words in (["SET", f"jedis:{number}", value], ["GET", f"jedis:{number}"])])
        assert replies == [b"OK", value.encode()] * count
        assert client.call("WATCH", "jedis:0") == b"OK"
        queued = pipeline(client, [["MULTI"], *(["DEL", f"jedis:{number}"] for number in range(count))])
        assert queued == [b"OK", *[b"QUEUED"] * count]
        assert client.call("EXEC") == [1] * count
        # A pool tests a connection before it lends it.
        assert client.call("PING") == b"PONG"


def leave_in_the_middle(protocol: int) -> None:
    """A test or a pool closes a connection in whatever state it is."""
    for commands in (
        [["BLPOP", "jedis:queue", "0"]],
        [["XREAD", "BLOCK", "0", "STREAMS", "jedis:stream", "$"]],
        [["SUBSCRIBE", "jedis:news"], ["PSUBSCRIBE", "jedis:*"]],
        [["WATCH", "jedis:never"], ["MULTI"], ["SET", "jedis:never", "x"]],
        [["MONITOR"]],
        [["SET", "jedis:large", "v" * 100_000], *[["GET", "jedis:large"]] * 100, ["DEL", "jedis:large"]],
    ):
        for pause_seconds in (0, 0.02):
            with connect(protocol, "jedis-leaving") as client:
                send(client, commands)
                time.sleep(pause_seconds)


def main() -> None:
    for protocol in (2, 3):
        pipeline_and_transact(protocol)
        leave_in_the_middle(protocol)
    with connect(2, "jedis-pool") as client:
        deadline = time.monotonic() + WAIT_SECONDS
        while left := client.call("CLIENT", "LIST", "NAME", "jedis-leaving"):
            assert time.monotonic() < deadline, left
            time.sleep(0.05)
        after = [["RPUSH", "jedis:queue", "x"], ["LPOP", "jedis:queue"], ["PUBLISH", "jedis:news", "x"], ["EXISTS", "jedis:never"]]
        assert pipeline(client, after) == [1, b"x", 0, 0]
        client.call("DEL", "jedis:large")
    print("jedis habits: pipelines, transactions and resets work over RESP2 and RESP3")


if __name__ == "__main__":
    main()
