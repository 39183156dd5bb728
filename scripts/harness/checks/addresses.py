"""The README's three-host command on unusual networks, with namespaces as hosts.

The networks have no default route, only IPv6, or a default route that leads elsewhere. Every node must be announced where the others reach
it, and all must find each other again after their addresses have changed at once. It takes two minutes.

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

import server as servers
from harness.cluster import Cluster, process_of
from harness.errors import Failed, UsageError
from harness.waiting import UNAVAILABLE, wait_until

NODES = 3
PASSWORD = "only-for-this-run"
# For a cluster to form, or to be itself again: so long that a busy machine is no failure.
SECONDS_MAX = 90.0


class Hosts(fault_network.Network):
    """Three hosts on one network, and the nodes that run on them."""

    def __init__(self, directory: str) -> None:
        super().__init__(NODES)
        self.directory = directory
        self.nodes_started: list[servers.Server] = []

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

    def start(self, everywhere: str, peer_bind: Callable[[str], str] | None = None, extra: Sequence[str] = ()) -> Cluster:
        """Runs the README's command on every host, without waiting. `peer_bind` maps a host's address to the value of that flag."""
        join = ",".join(at(host, 16379) for host in self.hosts)
        members = []
        for number, host in enumerate(self.hosts):
            directory = os.path.join(self.directory, str(number))
            os.makedirs(directory, exist_ok=True)
            words = [
                *self.inside(number), servers.ringfort_binary(), "serve", "--bind", everywhere, "--requirepass", PASSWORD,
                "--peer-bind", peer_bind(host) if peer_bind else everywhere,
                "--cluster-secret", "secret", "--join", join, "--bootstrap-expect", "3", "--shards", "8", "--threads", "1",
                "--dir", os.path.join(directory, "data"), *extra,
            ]
            member = servers.Server(f"host {number}", words[0], words[1:], directory, 6379)
            member.host = host
            member.spawn()
            members.append(member)
            self.nodes_started.append(member)
        return Cluster(members, password=PASSWORD)

    def kill_nodes(self) -> None:
        """Their data stays."""
        for node in self.nodes_started:
            node.kill()

    def ask(self, number: int, *words: str) -> subprocess.CompletedProcess[str]:
        """What the command line says on a host."""
        environment = servers.clean_environment(RINGFORT_PASSWORD=PASSWORD)
        return subprocess.run([*self.inside(number), servers.ringfort_binary(), *words], capture_output=True, text=True, timeout=30, env=environment)

    def knows_all_hosts(self, number: int) -> bool:
        """Raises ValueError with the hosts that the node lists instead."""
        announced = sorted(node["host"] for node in json.loads(self.ask(number, "node", "list", "-o", "json").stdout))
        if announced != sorted(self.hosts):
            raise ValueError(announced)
        return True


def no_check(net: str) -> list[str]:
    # Otherwise an IPv6 address cannot be used for a second.
    return ["nodad"] if ":" in net else []


def at(host: str, port: int) -> str:
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def expect(cluster: Cluster, what: str, holds: Callable[[], bool]) -> None:
    wait_until(what, holds, SECONDS_MAX, pause_seconds=0.2, retry_on=(*UNAVAILABLE, ValueError, subprocess.SubprocessError), details=cluster.log_tail)


def expect_reply(cluster: Cluster, what: str, number: int, reply: bytes, *words: str | int) -> None:
    expect(cluster, what, lambda: bool(cluster.call(cluster.members[number], *words, timeout=5.0) == reply))


def check_serving(hosts: Hosts, cluster: Cluster) -> None:
    """Every node is known where it is, has all copies, and answers for all."""
    for number in range(NODES):
        expect(cluster, "every node is announced where it is reached", partial(hosts.knows_all_hosts, number))
    expect(cluster, "all copies are there", lambda: hosts.ask(0, "status", "--check").returncode == 0)
    for number in range(NODES):
        expect_reply(cluster, "it takes writes", number, b"OK", "SET", f"key:{number}", number)
        for other in range(NODES):
            expect_reply(cluster, "all see them", other, b"%d" % number, "GET", f"key:{number}")


def without_default_route(hosts: Hosts) -> None:
    check_serving(hosts, hosts.start("0.0.0.0"))


def ipv6_alone(hosts: Hosts) -> None:
    hosts.give("fd00:7::", 64)
    check_serving(hosts, hosts.start("::"))


def default_route_elsewhere(hosts: Hosts) -> None:
    hosts.lead_elsewhere()
    check_serving(hosts, hosts.start("0.0.0.0"))


def private_peer_bind(hosts: Hosts) -> None:
    hosts.lead_elsewhere()
    check_serving(hosts, hosts.start("0.0.0.0", peer_bind=lambda host: host))


def all_move(hosts: Hosts) -> None:
    check_serving(hosts, hosts.start("0.0.0.0"))
    for net in ("10.199.7.", "10.199.8."):
        hosts.kill_nodes()
        hosts.give(net, 24)
        cluster = hosts.start("0.0.0.0")
        for number in range(NODES):
            expect_reply(cluster, "what was written is there", number, b"1", "GET", "key:1")
        check_serving(hosts, cluster)


def loopback_is_refused(hosts: Hosts) -> None:
    cluster = hosts.start("0.0.0.0", extra=["--announce-host", "127.0.0.1"])
    said = "--announce-host is a loopback address"
    # The last one may find nobody any more.
    expect(cluster, "those that have met have ended", lambda: sum(process_of(node).poll() not in (None, 0) for node in cluster.members) > 1)
    if cluster.log_tail().count(said) < 2:
        raise Failed(f"nobody says what to set\n{cluster.log_tail()}")


CASES = {case.__name__: case for case in (without_default_route, ipv6_alone, default_route_elsewhere, private_peer_bind, all_move, loopback_is_refused)}


def run_case(case: Callable[[Hosts], None], directory: str) -> None:
    hosts = Hosts(directory)
    started = time.monotonic()
    try:
        hosts.give(hosts.net + ".", 24)
        case(hosts)
        print(f"addresses: {case.__name__}: ok in {time.monotonic() - started:.0f} s", flush=True)
    finally:
        hosts.kill_nodes()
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
