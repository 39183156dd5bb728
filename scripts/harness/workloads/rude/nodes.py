"""Starts nodes that listen on every kind of port, and connects to those ports."""

import contextlib
import enum
import os
import socket
import ssl
import tempfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

from resp import Client

import server as servers
from harness import secured
from harness.cluster import Cluster, process_of, running
from harness.errors import Failed
from server import Server

# A node that keeps a well-behaved client waiting for this long hangs.
HANG_SECONDS = 60.0
ONE_THREAD = ("--threads", "1")
DEFAULT_THREADS = ("--threads", "0")
# Without `threads-min`, all clients would stay on the first thread unless the machine has idle CPUs.
SEVERAL_THREADS = ("--threads", "4", "--workers", "2", "--threads-min", "2")
CACHE_BYTES = 48 << 20


class Port(enum.Enum):
    """The values are the settings."""

    PLAIN = "port"
    TLS = "tls-port"
    UNIX = "unixsocket"
    CLUSTER = "cluster-port"
    SENTINEL = "sentinel-port"
    MEMCACHED = "memcached-port"
    HTTP = "http-port"
    TLS_CLUSTER = "tls-cluster-port"
    TLS_SENTINEL = "tls-sentinel-port"
    TLS_MEMCACHED = "tls-memcached-port"
    TLS_HTTP = "tls-http-port"

    @property
    def is_tls(self) -> bool:
        return self.value.startswith("tls-")


class Shape(NamedTuple):
    name: str
    # The thread settings of each node.
    threads: Sequence[Sequence[str]]
    is_cache: bool = False
    flags: Sequence[str] = ()


class Phase(enum.Enum):
    SERVING = "serving"
    PAUSED = "during CLIENT PAUSE"
    STOPPING = "while the node stops"
    STARTING = "while the node starts"


@dataclass
class Node:
    server: Server
    ports: dict[Port, int]
    unix_path: str
    tls: ssl.SSLContext
    # Those of all nodes.
    peer_ports: set[int]
    phase: Phase = Phase.SERVING

    def connect(self, port: Port, timeout: float | None = None) -> socket.socket:
        """The connection, before any TLS handshake."""
        opened = socket.socket(socket.AF_UNIX if port is Port.UNIX else socket.AF_INET)
        try:
            if timeout:
                opened.settimeout(timeout)
            if port is Port.UNIX:
                opened.connect(self.unix_path)
            else:
                opened.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                opened.connect((self.server.host, self.ports[port]))
        except OSError:
            opened.close()
            raise
        return opened

    def client(self, port: Port = Port.PLAIN) -> "Connected":
        opened = self.connect(port, HANG_SECONDS)
        return Connected(self.tls.wrap_socket(opened, server_hostname="localhost") if port.is_tls else opened)

    def call(self, *words: str | bytes | int) -> Any:
        """Uses the cluster port, whose connections a change of the Sentinel master does not close. So the command must have no keys."""
        with self.client(Port.CLUSTER) as client:
            return client.call(*words)

    def info(self) -> dict[str, str]:
        return dict(line.split(":", 1) for line in self.call("INFO", "everything").decode().splitlines() if ":" in line)

    def check_alive(self) -> None:
        if self.phase in (Phase.SERVING, Phase.PAUSED) and not self.server.running():
            raise self.ended()

    def ended(self) -> Failed:
        return Failed(f"{self.server.name} ended with code {process_of(self.server).returncode}:\n{self.server.log_tail()}")


class Connected(Client):
    """A RESP client on a socket of any kind."""

    def __init__(self, opened: socket.socket) -> None:
        self.socket = opened
        self.stream = opened.makefile("rb", buffering=1 << 16)


@contextlib.contextmanager
def started(shape: Shape, directory: str, certs: str) -> Iterator[tuple[Cluster, list[Node]]]:
    cache = ["--profile", "cache", "--maxmemory", str(CACHE_BYTES)] if shape.is_cache else []
    # Pauses and leaks are checked node by node.
    flags = [*shape.flags, *cache, "--admin-scope", "node", *secured.file_flags(certs, "server")]
    cluster = Cluster.ringfort(directory, len(shape.threads), flags, durability="none" if shape.is_cache else "everysec")
    added = {port: cluster.add_port(f"--{port.value}") for port in Port if port not in (Port.PLAIN, Port.UNIX, Port.CLUSTER, Port.HTTP)}
    tls = ssl.create_default_context(cafile=os.path.join(certs, "ca.crt"))
    tls.load_cert_chain(os.path.join(certs, "client.crt"), os.path.join(certs, "client.key"))
    # The path of a Unix socket is limited to about 100 bytes, which the work directory may exceed.
    sockets = tempfile.mkdtemp(prefix="rude-")
    peer_ports = {int(member.flag("--peer-port")) for member in cluster.members}
    nodes = []
    for number, (member, threads) in enumerate(zip(cluster.members, shape.threads, strict=True)):
        ports = {Port.PLAIN: member.port, Port.CLUSTER: member.cluster_port, Port.HTTP: member.http_port}
        nodes.append(Node(member, ports | {port: numbers[number] for port, numbers in added.items()}, os.path.join(sockets, str(number)), tls, peer_ports))
        at = member.arguments.index("--threads")
        member.arguments[at:at + 2] = [*threads, "--unixsocket", nodes[-1].unix_path]
    try:
        with running(cluster):
            yield cluster, nodes
    finally:
        servers.remove(sockets)
