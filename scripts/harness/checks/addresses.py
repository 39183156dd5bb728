"""The README's three-host command on unusual networks, with namespaces as hosts.

The networks have no default route, only IPv6, or a default route that leads elsewhere. Every node must be announced where the others reach
it, and all must find each other again after their addresses have changed at once.

Needs root and `ip` (Debian: iproute2). Where namespaces cannot be made, it says so and exits with 0.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial

import fault_network
from resp import Client, ProtocolError, ReplyError

import server as servers
from harness.errors import Failed, UsageError

NODES = 3
PASSWORD = "only-for-this-run"
# For a cluster to form, or to be itself again: so long that a busy machine is no failure.
SECONDS_MAX = 90.0


class Hosts(fault_network.Network):
    """Three hosts on one line. `lines`: the addresses of each, without the length of their prefix."""

    def ip(self, number: int, *words: str) -> None:
        fault_network.run("ip", "-n", self.namespaces[number], *words)

    def give(self, net: str, length: int) -> None:
        """New addresses for all, in place of the old ones; the clients' side gets one too."""
        self.hosts = [f"{net}{21 + number}" for number in range(self.nodes)]
        fault_network.run("ip", "addr", "flush", "dev", self.bridge)
        fault_network.run("ip", "addr", "add", f"{net}1/{length}", "dev", self.bridge, *no_check(net))
        for number, host in enumerate(self.hosts):
            self.ip(number, "addr", "flush", "dev", "eth0")
            self.ip(number, "addr", "add", f"{host}/{length}", "dev", "eth0", *no_check(net))

    def lead_elsewhere(self) -> None:
        """Each host gets a default route by another line, on which nobody is."""
        for number in range(self.nodes):
            self.ip(number, "link", "add", "public", "type", "veth", "peer", "name", "router")
            self.ip(number, "link", "set", "router", "up")
            self.ip(number, "addr", "add", f"203.0.113.{21 + number}/24", "dev", "public")
            self.ip(number, "link", "set", "public", "up")
            self.ip(number, "route", "add", "default", "via", "203.0.113.1")


def no_check(net: str) -> list[str]:
    # Otherwise an IPv6 address cannot be used for a second.
    return ["nodad"] if ":" in net else []


def at(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Cluster:
    def __init__(self, hosts: Hosts, directory: str) -> None:
        self.hosts, self.directory = hosts, directory
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, everywhere: str, peer_bind: Callable[[str], str] | None = None, extra: Sequence[str] = ()) -> None:
        """The README's command, on every host. `peer_bind`: by its address."""
        join = ",".join(at(host, 16379) for host in self.hosts.hosts)
        for number, host in enumerate(self.hosts.hosts):
            words = [
                servers.ringfort_binary(), "serve", "--bind", everywhere, "--requirepass", PASSWORD,
                "--peer-bind", peer_bind(host) if peer_bind else everywhere,
                "--cluster-secret", "secret", "--join", join, "--bootstrap-expect", "3", "--shards", "8", "--threads", "1",
                "--dir", os.path.join(self.directory, str(number)), *extra,
            ]
            with open(self.log(number), "ab") as log:
                self.processes.append(subprocess.Popen(
                    [*self.hosts.inside(number), *words], stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=servers.clean_environment()))

    def log(self, number: int) -> str:
        return os.path.join(self.directory, f"{number}.log")

    def end(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()
        self.processes = []

    def call(self, number: int, *words: str | int) -> object:
        with Client(6379, host=self.hosts.hosts[number], timeout=5.0) as client:
            client.call("AUTH", PASSWORD)
            return client.call(*words)

    def replies(self, number: int, expected: bytes, *words: str | int) -> bool:
        return self.call(number, *words) == expected

    def until(self, what: str, holds: Callable[[], object]) -> None:
        deadline = time.monotonic() + SECONDS_MAX
        while True:
            try:
                found = holds()
                if found is True:
                    return
            except (OSError, ProtocolError, ReplyError, ValueError, subprocess.SubprocessError) as error:
                found = error
            if time.monotonic() > deadline:
                raise Failed(f"waited in vain until {what}: {found}\n{self.last_words()}")
            time.sleep(0.2)

    def last_words(self) -> str:
        tails = []
        for number in range(len(self.hosts.hosts)):
            with open(self.log(number), errors="replace") as log:
                tails.append(f"--- host {number}\n" + "".join(log.readlines()[-15:]))
        return "\n".join(tails)

    def ask(self, number: int, *words: str) -> subprocess.CompletedProcess[str]:
        """What the command line says on a host."""
        inside = [*self.hosts.inside(number), servers.ringfort_binary(), *words]
        environment = servers.clean_environment(RINGFORT_PASSWORD=PASSWORD)
        return subprocess.run(inside, capture_output=True, text=True, timeout=30, env=environment)

    def knows_all_hosts(self, number: int) -> bool | list[str]:
        """True, or the hosts that this node lists instead."""
        announced = sorted(node["host"] for node in json.loads(self.ask(number, "node", "list", "-o", "json").stdout))
        return announced == sorted(self.hosts.hosts) or announced

    def serves(self) -> None:
        """Every node is known where it is, has all copies, and answers for all."""
        for number in range(NODES):
            self.until("every node is announced where it is reached", partial(self.knows_all_hosts, number))
        self.until("all copies are there", lambda: self.ask(0, "status", "--check").returncode == 0)
        for number in range(NODES):
            self.until("it takes writes", partial(self.replies, number, b"OK", "SET", f"key:{number}", number))
            for other in range(NODES):
                self.until("all see them", partial(self.replies, other, b"%d" % number, "GET", f"key:{number}"))


def without_default_route(cluster: Cluster) -> None:
    cluster.start("0.0.0.0")
    cluster.serves()


def ipv6_alone(cluster: Cluster) -> None:
    cluster.hosts.give("fd00:7::", 64)
    cluster.start("::")
    cluster.serves()


def default_route_elsewhere(cluster: Cluster) -> None:
    cluster.hosts.lead_elsewhere()
    cluster.start("0.0.0.0")
    cluster.serves()


def private_peer_bind(cluster: Cluster) -> None:
    cluster.hosts.lead_elsewhere()
    cluster.start("0.0.0.0", peer_bind=lambda host: host)
    cluster.serves()


def all_move(cluster: Cluster) -> None:
    cluster.start("0.0.0.0")
    cluster.serves()
    for net in ("10.199.7.", "10.199.8."):
        cluster.end()
        cluster.hosts.give(net, 24)
        cluster.start("0.0.0.0")
        for number in range(NODES):
            cluster.until("what was written is there", partial(cluster.replies, number, b"1", "GET", "key:1"))
        cluster.serves()


def loopback_is_refused(cluster: Cluster) -> None:
    cluster.start("0.0.0.0", extra=["--announce-host", "127.0.0.1"])
    said = "--announce-host is a loopback address"
    # The last one may find nobody any more.
    cluster.until("those that have met have ended", lambda: sum(process.poll() not in (None, 0) for process in cluster.processes) > 1)
    if cluster.last_words().count(said) < 2:
        raise Failed(f"nobody says what to set\n{cluster.last_words()}")


CASES = {case.__name__: case for case in (without_default_route, ipv6_alone, default_route_elsewhere, private_peer_bind, all_move, loopback_is_refused)}


def run_case(case: Callable[[Cluster], None], directory: str) -> None:
    hosts = Hosts(NODES)
    cluster = Cluster(hosts, directory)
    started = time.monotonic()
    try:
        hosts.give(hosts.net + ".", 24)
        case(cluster)
        print(f"addresses: {case.__name__}: ok in {time.monotonic() - started:.0f} s", flush=True)
    finally:
        cluster.end()
        hosts.remove()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("cases", nargs="*", metavar="CASE", help=f"any of {', '.join(CASES)} (default all)")


def run(options: argparse.Namespace, directory: str) -> None:
    if unknown := set(options.cases) - set(CASES):
        raise UsageError(f"there is no case {unknown.pop()}; there are {', '.join(CASES)}")
    try:
        for name in options.cases or CASES:
            run_case(CASES[name], tempfile.mkdtemp(prefix=f"{name}-", dir=directory))
    except fault_network.Impossible as error:
        print(f"addresses: skipped: {error}")
