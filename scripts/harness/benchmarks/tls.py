"""How long 1,000 new TLS connections per second delay other clients, and the memory of an idle connection.

The targets are that the machine reaches this rate, and that no GET takes longer than 10 ms.
"""

import argparse
import multiprocessing
import os
import socket
import ssl
import statistics
import time
from typing import Any

import server as servers
from harness import secured
from harness.cluster import running
from harness.flags import positive

SHORT_DEFAULTS = {"seconds": 1}
# So many processes share the load: each handshake takes its client as long as the node.
CALLERS = 4
IDLE = 2000
# Between two GETs that are timed.
GET_EVERY_SECONDS = 0.001


def context_of(certs: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=os.path.join(certs, "ca.crt"))
    # Both sides pay for the curve by which they agree upon a key, and the client chooses it. This one is among the quick ones, and allowed everywhere.
    context.set_ecdh_curve("prime256v1")
    context.load_cert_chain(os.path.join(certs, "client.crt"), os.path.join(certs, "client.key"))
    return context


def connected(context: ssl.SSLContext, port: int) -> ssl.SSLSocket:
    """A connection that has had an answer: with TLS 1.3 a client believes to be done before the node is."""
    client = context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="127.0.0.1")
    client.sendall(b"PING\r\n")
    if client.recv(100) != b"+PONG\r\n":
        raise servers.StartError("a new connection gets no answer to PING")
    return client


def call(certs: str, port: int, rate: float, seconds: float, done: Any) -> None:
    """Opens `rate` connections a second, one after the other, and tells how many there were."""
    context = context_of(certs)
    began, count = time.monotonic(), 0
    while time.monotonic() - began < seconds:
        connected(context, port).close()
        count += 1
        time.sleep(max(0.0, began + count / rate - time.monotonic()))
    done.put(count)


def time_gets(node: servers.Server, seconds: float) -> list[float]:
    """Milliseconds of each GET of a client that asks all the time."""
    took = []
    with node.client() as client:
        until = time.monotonic() + seconds
        while time.monotonic() < until:
            before = time.perf_counter()
            client.call("GET", "key")
            took.append((time.perf_counter() - before) * 1e3)
            time.sleep(GET_EVERY_SECONDS)
    return sorted(took)


def described(took: list[float]) -> str:
    return f"GET p50 {statistics.median(took):.2f} ms, p99 {took[len(took) * 99 // 100]:.2f} ms, longest {took[-1]:.2f} ms"


def hold_up(node: servers.Server, certs: str, port: int, options: argparse.Namespace) -> int:
    """Times GETs alone, and beside new connections. Returns the number of missed targets."""
    print(f"no new connections: {described(time_gets(node, options.seconds))}", flush=True)
    done: Any = multiprocessing.Queue()
    work = (certs, port, options.rate / CALLERS, options.seconds + 1, done)
    callers = [multiprocessing.Process(target=call, args=work) for _ in range(CALLERS)]
    for caller in callers:
        caller.start()
    time.sleep(0.5)
    before = node.cpu_seconds()
    took = time_gets(node, options.seconds)
    busy = (node.cpu_seconds() - before) / options.seconds
    count = sum(done.get(timeout=60) for _ in callers)
    for caller in callers:
        caller.join()
    rate = count / (options.seconds + 1)
    print(f"{rate:,.0f} new connections a second, {busy:.2f} processors: {described(took)}", flush=True)
    is_too_slow = rate < 0.95 * options.rate
    if is_too_slow:
        print(f"tls: this machine does not reach {options.rate:,.0f} a second")
    return int(is_too_slow) + int(took[-1] > options.longest)


def memory(node: servers.Server, certs: str, port: int) -> None:
    context = context_of(certs)
    # What the first ones need once stays.
    for _ in range(100):
        connected(context, port).close()
    time.sleep(1)
    before = node.rss_bytes()
    idle = [connected(context, port) for _ in range(IDLE)]
    time.sleep(1)
    each = (node.rss_bytes() - before) / IDLE
    print(f"an idle connection: {each / 1024:.1f} KiB")
    for client in idle:
        client.close()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rate", type=positive(float), default=1000, help="new connections per second (default %(default)s)")
    parser.add_argument("--seconds", type=positive(float), default=10, help="(default %(default)s)")
    parser.add_argument("--longest", type=positive(float), default=10, help="the target for a GET, in milliseconds (default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> int:
    certs, port = secured.make_certificates(directory), servers.free_port()
    with running(servers.ringfort(directory, threads=0, extra=secured.server_flags(certs, port))) as node:
        memory(node, certs, port)
        return hold_up(node, certs, port, options)
