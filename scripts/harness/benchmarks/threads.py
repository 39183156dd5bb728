"""Requests per second of one node with one thread and with two, and of two nodes that share nothing.

The sockets are filled while the server stands still. Then it goes on, and this program sleeps until all replies are there, so that
the server has all processors for itself. Each client has sent one pipeline, so there are the more clients the shorter these are.
"""

import argparse
import fcntl
import glob
import os
import random
import resource
import signal
import socket
import statistics
import struct
import termios
import time

from resp import encode

import server as servers
from harness.cluster import process_of
from harness.errors import Failed
from harness.flags import positive

SHORT_DEFAULTS = {"rounds": 1}
# The requests of a pipeline, and how many clients send one. Sockets take fewer than the last.
PIPELINES = {16: 5_000, 64: 2_000, 20_000: 100}
KEYS = 100_000
REPLY_SECONDS_MAX = 30.0
# The command, its words behind the key, and the length of its reply.
COMMANDS = {"SET": (["x" * 64], len("+OK\r\n")), "STRLEN": ([], len(":64\r\n"))}


def start(directory: str, threads: int) -> servers.Server:
    """A node whose clients are spread over so many threads from the beginning, with all keys."""
    node: servers.Server = servers.ringfort(directory, threads=threads, extra=["--threads-min", str(threads)])
    node.start()
    with node.client() as client:
        for first in range(0, KEYS, 1000):
            client.pipeline([["SET", f"key:{number}", "x" * 64] for number in range(first, first + 1000)])
    return node


def connect(nodes: list[servers.Server], count: int) -> list[socket.socket]:
    """Clients that their node knows: it has answered each."""
    clients = [socket.create_connection(("127.0.0.1", nodes[number % len(nodes)].port)) for number in range(count)]
    for client in clients:
        client.sendall(encode(["PING"]))
        client.recv(100)
    return clients


def fill(client: socket.socket, requests: list[bytes]) -> tuple[int, bytes]:
    """How many requests were begun, and what is missing of the last one."""
    client.setblocking(False)
    taken = client.send(b"".join(requests))
    client.setblocking(True)
    for number, request in enumerate(requests, start=1):
        taken -= len(request)
        if taken <= 0:
            return number, request[len(request) + taken:]
    return len(requests), b""


def unread_bytes(client: socket.socket) -> int:
    """What has come and was not read."""
    return int(struct.unpack("i", fcntl.ioctl(client, termios.FIONREAD, bytes(4)))[0])


def serving_threads(nodes: list[servers.Server]) -> list[str]:
    """The directories in /proc of the threads that serve clients."""
    found = []
    for node in nodes:
        for thread in sorted(glob.glob(f"/proc/{process_of(node).pid}/task/*")):
            with open(f"{thread}/comm") as name:
                if name.read().startswith("worker"):
                    found.append(thread)
    return found


def spread(nodes: list[servers.Server]) -> None:
    """Gives each thread a processor of its own. The system does so as well, but only after some ten milliseconds."""
    for thread, processor in zip(serving_threads(nodes), sorted(os.sched_getaffinity(0)), strict=False):
        os.sched_setaffinity(int(os.path.basename(thread)), {processor})


def processor_ns(threads: list[str]) -> int:
    """For how long they have run."""
    spent = 0
    for thread in threads:
        with open(f"{thread}/schedstat") as times:
            spent += int(times.read().split()[0])
    return spent


def await_replies(nodes: list[servers.Server], wanted: dict[socket.socket, int]) -> float:
    """Waits until so many bytes have come to each client, and gives when that was. Meanwhile it is only looked whether the nodes still work: to ask
    thousands of sockets takes a processor's time."""
    threads = serving_threads(nodes)
    deadline = time.monotonic() + REPLY_SECONDS_MAX
    while time.monotonic() < deadline:
        ended, spent = time.monotonic(), processor_ns(threads)
        time.sleep(0.002)
        if processor_ns(threads) - spent < 100_000 and all(unread_bytes(client) >= count for client, count in wanted.items()):
            return ended
    raise Failed(f"not all replies have come after {REPLY_SECONDS_MAX:.0f} s")


def measure(nodes: list[servers.Server], clients: list[socket.socket], command: str, pipeline: int, draw: random.Random) -> float:
    """Requests a second."""
    more, reply_bytes = COMMANDS[command]
    known = [encode([command, f"key:{draw.randrange(KEYS)}", *more]) for _ in range(20_000)]
    starts = [draw.randrange(len(known) - pipeline + 1) for _ in clients]
    for node in nodes:
        process_of(node).send_signal(signal.SIGSTOP)
    time.sleep(0.05)
    filled = [fill(client, known[start:start + pipeline]) for client, start in zip(clients, starts, strict=True)]
    begun = time.monotonic()
    for node in nodes:
        process_of(node).send_signal(signal.SIGCONT)
    for client, (_, rest) in zip(clients, filled, strict=True):
        if rest:
            client.sendall(rest)
    wanted = {client: count * reply_bytes for client, (count, _) in zip(clients, filled, strict=True)}
    seconds = await_replies(nodes, wanted) - begun
    for client, left in wanted.items():
        while left > 0:
            left -= len(client.recv(min(left, 1 << 20)))
    return sum(count for count, _ in filled) / seconds


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=positive(int), default=5, help="runs per figure (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    draw = random.Random(options.seed)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 20_000)), hard))
    # Two nodes show what the machine has to give: its processors share memory, the way through the kernel, and perhaps more.
    contestants: dict[str, list[servers.Server]] = {}
    try:
        for name, threads in {"one thread": [1], "two threads": [2], "two nodes": [1, 1]}.items():
            contestants[name] = [start(directory, count) for count in threads]
            spread(contestants[name])
        print("| requests a second | pipeline | " + " | ".join(contestants) + " | two threads, ratio | two nodes, ratio |")
        print("|" + "---|" * (len(contestants) + 4))
        for pipeline, count in PIPELINES.items():
            connected = {name: connect(nodes, count) for name, nodes in contestants.items()}
            for command in COMMANDS:
                rates: dict[str, list[float]] = {name: [] for name in contestants}
                for number in range(options.rounds):
                    for name in list(contestants)[:: -1 if number % 2 else 1]:
                        rates[name].append(measure(contestants[name], connected[name], command, pipeline, draw))
                one, *more = (statistics.median(of) for of in rates.values())
                length = "as long as can be" if pipeline == max(PIPELINES) else str(pipeline)
                figures = [command, length, *(f"{rate:,.0f}" for rate in [one, *more]), *(f"{rate / one:.2f}" for rate in more)]
                print("| " + " | ".join(figures) + " |", flush=True)
            for clients in connected.values():
                for client in clients:
                    client.close()
    finally:
        for nodes in contestants.values():
            for node in nodes:
                node.kill()
