"""Hosts with names, secrets and certificates, and the nodes on them. Must run inside `namespaces.ENTER`, because it mounts over /run and /etc.

Each host has two addresses. Clients and DNS use the first, which never changes. Its name resolves to the second, which only nodes use.
"""

import concurrent.futures
import contextlib
import json
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

import fault_network
import operator_api
from resp import Client

import server as servers
from harness.cluster import process_of
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_until
from harness.workloads.accidents.certificates import CA, CERTIFICATE, KEY, Authority
from harness.workloads.accidents.name_service import Answer, NameService

MEMBERS = 3
PORT, HTTP_PORT, PEER_PORT = 6379, 8379, 16379
PEER_NET = "192.0.2"
SECRET_FILE, PASSWORD_FILE = "cluster-secret", "password"
SECRET, PASSWORD = "the secret of this cluster", "the password of this cluster"
PROFILES: dict[str, dict[str, object]] = {"store": {}, "cache": {"profile": "cache", "maxmemory": "64mb"}}
# Longer than a command waits for a leader, so that a client sees the node's own error.
REPLY_SECONDS_MAX = 5.0
HEALTHY_SECONDS_MAX = 30.0


@dataclass
class Period:
    start: float
    end: float = math.inf


class Host:
    """A network namespace, the files of a node, and its process."""

    def __init__(self, number: int, network: fault_network.Network, directory: Path) -> None:
        self.number, self.name = number, f"node{number}.ringfort.test"
        self.address: str = network.address(number)
        self.peer_address = f"{PEER_NET}.{11 + number}"
        self._inside: list[str] = network.inside(number)
        self.files = directory / f"node{number}"
        self.files.mkdir()
        # In memory, so that clusters that run side by side do not wait for each other's disk writes.
        self.data = Path(f"/run/node{number}")
        self.settings: dict[str, object] = {}
        self.is_in_use = False
        # When its clients may get errors.
        self.outages: list[Period] = []
        # Without that capability, file permissions apply to root too.
        line = [*self._inside, "setpriv", "--bounding-set=-dac_override", "--inh-caps=-dac_override", servers.ringfort_binary(), "serve"]
        self.server = servers.Server(f"node{number}", line[0], [*line[1:], "--config", "ringfort.toml"], str(self.files), PORT, HTTP_PORT)
        self.server.host = self.address
        Path(self.server.log_path).touch()
        self.run("ip", "addr", "add", f"{self.peer_address}/24", "dev", "eth0")

    def run(self, *words: str) -> str:
        """Runs a program on this host, and returns its output."""
        return str(fault_network.run(*self._inside, *words))

    def install(self, files: Mapping[str, str]) -> None:
        """Replaces each file atomically, but not all at once, as a renewal job does."""
        for name, content in files.items():
            (self.files / "incoming").write_text(content)
            (self.files / "incoming").replace(self.files / name)

    def spawn(self) -> None:
        self.install({"ringfort.toml": "".join(f"{name} = {json.dumps(value)}\n" for name, value in self.settings.items())})
        self.server.spawn()

    def stop(self) -> None:
        self.begin_outage()
        if self.server.running() and (code := self.server.stop()):
            raise Failed(f"{self.server.name} exited with {code} after SIGTERM:\n{self.server.log_tail()}")

    def begin_outage(self) -> None:
        """Its clients may get errors from now until the cluster is healthy."""
        self.outages.append(Period(time.monotonic()))

    def connect(self) -> Client:
        with contextlib.ExitStack() as on_error:
            client: Client = on_error.enter_context(Client(PORT, host=self.address, timeout=REPLY_SECONDS_MAX))
            client.call("AUTH", PASSWORD)
            on_error.pop_all()
            return client

    def connections_opened(self) -> int:
        """The TCP connections that this host has tried to open."""
        titles, values = (line.split() for line in Path(f"/proc/{process_of(self.server).pid}/net/snmp").read_text().splitlines() if line.startswith("Tcp:"))
        return int(values[titles.index("ActiveOpens")])


class Deployment:
    """The members of a cluster, and a spare host for each. Nothing needs to be removed: it all ends with the namespaces."""

    def __init__(self, directory: Path, profile: str, replicas: int) -> None:
        self.directory = directory
        fault_network.run("mount", "-t", "tmpfs", "tmpfs", "/run")
        network = fault_network.Network(2 * MEMBERS)
        self.hosts = [Host(number, network, directory) for number in range(2 * MEMBERS)]
        self.members = self.hosts[:MEMBERS]
        self.dns = NameService(network.address(fault_network.CLIENTS), self.resolve)
        self._mount_file("/etc/resolv.conf", f"nameserver {network.address(fault_network.CLIENTS)}\n")
        self._mount_file("/etc/nsswitch.conf", "hosts: dns\n")
        self.authority = self.new_authority("ca")
        (directory / PASSWORD_FILE).write_text(PASSWORD)
        for host in self.hosts:
            host.install({SECRET_FILE: SECRET, PASSWORD_FILE: PASSWORD, **self.authority.files(CERTIFICATE, KEY, CA)})
            host.settings = {
                "dir": str(host.data), "bind": host.address, "http-bind": host.address, "peer-bind": "0.0.0.0", "announce-host": host.name,
                "join": ",".join(f"{member.name}:{PEER_PORT}" for member in self.members), "replicas": replicas, "threads": 1, "shards": 8,
                "cluster-secret-file": SECRET_FILE, "requirepass-file": PASSWORD_FILE,
                "peer-tls-cert-file": CERTIFICATE, "peer-tls-key-file": KEY, "peer-tls-ca-file": CA, **PROFILES[profile],
            }

    def start(self) -> None:
        for host in self.members:
            host.settings["bootstrap-expect"] = MEMBERS
            host.is_in_use = True
            host.spawn()
        self.wait_until_healthy(seconds=servers.START_SECONDS_MAX)

    def resolve(self, _asker: str, name: str) -> Answer:
        """The correct answer."""
        return Answer(next((host.peer_address for host in self.hosts if host.name == name), None))

    def new_authority(self, name: str) -> Authority:
        return Authority(self.directory / name, [host.name for host in self.hosts])

    def spare_of(self, member: Host) -> Host:
        return self.hosts[MEMBERS + member.number]

    def next_after(self, member: Host) -> Host:
        return self.members[(member.number + 1) % MEMBERS]

    def leader_or_follower(self, is_leader: bool) -> Host:
        """Of the members that have replicas, the one that leads the most shards, or the fewest."""
        has_answered, text = self.command(self.members[0], "status", "--output", "json")
        if not has_answered:
            raise Failed(f"status failed: {text}")
        leads = {node["host"]: node["leads"] for node in json.loads(text)["nodes"] if node["votes"]}
        return (max if is_leader else min)((host for host in self.members if host.name in leads), key=lambda host: leads[host.name])

    @contextlib.contextmanager
    def stopped(self, hosts: Sequence[Host]) -> Iterator[None]:
        """Stops the nodes at the same time, and starts them after the block, without waiting for them."""
        with concurrent.futures.ThreadPoolExecutor() as pool:
            list(pool.map(Host.stop, hosts))
        yield
        for host in hosts:
            host.spawn()

    def command(self, host: Host, *words: str, seconds: float = REPLY_SECONDS_MAX) -> tuple[bool, str]:
        """Whether a command of the command line succeeds at a node, and what it prints."""
        code, output, errors = operator_api.command([host.server], [*words, "--password-file", str(self.directory / PASSWORD_FILE)], seconds)
        return code == 0, f"{output}{errors}" if code is not None else f"no answer in {seconds:.0f} s"

    def wait_until_healthy(self, seconds: float = HEALTHY_SECONDS_MAX) -> None:
        """Waits until every member passes `status --check` and takes a write. That ends all outages."""
        def is_healthy() -> bool:
            for host in self.members:
                passes, text = self.command(host, "status", "--check")
                if not passes:
                    raise Failed(f"status at {host.server.name}:\n{text}")
                with host.connect() as client:
                    client.call("SET", "healthy", host.name)
            return True

        wait_until("the cluster is healthy", is_healthy, seconds, pause_seconds=0.5, retry_on=(*UNAVAILABLE, Failed))
        for outage in (outage for host in self.members for outage in host.outages):
            outage.end = min(outage.end, time.monotonic())

    def _mount_file(self, path: str, content: str) -> None:
        target = Path(path).resolve()
        # With systemd-resolved, it is a link into /run.
        if target.is_relative_to("/run"):
            target.parent.mkdir(parents=True, exist_ok=True)
            target.touch()
        (self.directory / target.name).write_text(content)
        fault_network.run("mount", "--bind", str(self.directory / target.name), str(target))
