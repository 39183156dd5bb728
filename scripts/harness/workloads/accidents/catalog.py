"""The accidents. Each is a generator that applies the accident to the nodes in `hit`, yields, and undoes it. Knows nothing of the targets."""

import contextlib
import enum
import itertools
import os
import resource
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

import fault_network

from harness.cluster import process_of
from harness.errors import Failed
from harness.waiting import UNAVAILABLE, wait_until
from harness.workloads.accidents.certificates import CA, CERTIFICATE, KEY
from harness.workloads.accidents.deployment import HEALTHY_SECONDS_MAX, PASSWORD_FILE, PEER_NET, PORT, SECRET_FILE, Deployment, Host
from harness.workloads.accidents.name_service import Answer

Hit = Sequence[Host]
Script = Callable[[Deployment, Hit], Iterator[None]]

QUIET_SECONDS = 10.0
SLOW_DNS_SECONDS = 4.0
CERTIFICATE_LIFE_SECONDS = 8.0
ROTATION_SECONDS_MAX = 20.0


class Kind(enum.Enum):
    # Happens to running nodes.
    LIVE = enum.auto()
    # Restarts the nodes that it hits. A cache loses its keys by design if all restart at once, so there "all" means one after the other.
    RESTART = enum.auto()
    # Starts a further node beside each node that it is given. No member counts as hit.
    FURTHER_NODE = enum.auto()
    # A correct procedure, which is not undone.
    PROCEDURE = enum.auto()


class Named(enum.Flag):
    """Where the cause must be named even if the accident has no effect on the members."""

    NOWHERE = 0
    LOG = enum.auto()
    STATUS = enum.auto()
    BOTH = LOG | STATUS


@dataclass(frozen=True)
class Accident:
    script: Script
    kind: Kind
    # A regular expression for the words that name the cause, in a warning or error of any node's log and in `status`.
    cause: str | None = None
    named: Named = Named.NOWHERE
    # The words for `status`, if they differ.
    cause_in_status: str | None = None
    # Whether the clients of a running node that is hit may get errors.
    may_fail_clients: bool = False
    scopes: Sequence[str] = ("one", "all")
    profiles: Sequence[str] = ("store", "cache")
    # Whether the cluster is resized, which takes most of a core.
    is_heavy: bool = False


ACCIDENTS: dict[str, Accident] = {}


def accident(kind: Kind, cause: str | None = None, named: Named = Named.NOWHERE, **more: Any) -> Callable[[Script], Script]:
    def register(script: Script) -> Script:
        ACCIDENTS[script.__name__] = Accident(script, kind, cause, named, **more)
        return script

    return register


UNRESOLVED = r"resolv(e\b|ing)|resolution|look ?up|DNS"
OTHER_NODE = r"but found node|(another|different) node (answers|is|runs) at|same (peer )?address|announce"
NO_CONNECTION = r"cannot connect|new connections|refused|timed out"
PEER_CERTIFICATE = r"peer certificate"
CLUSTER_SECRET = r"cluster secret"
NOT_WRITABLE = r"permission denied|read-only|not writable|cannot be written"
# A node that exits before it has joined cannot tell the others why. Its log names the cause, and `status` can only say that it is down.
DOWN = r"node \w+ \(.*\) (is down|cannot be reached)|the cluster cannot be reached"


@contextlib.contextmanager
def answering(deployment: Deployment, hit: Hit, answer: Callable[[Host], Answer | None]) -> Iterator[None]:
    """Changes the DNS answers that the nodes get, and those that the others get about them."""
    def resolve(asker: str, name: str) -> Answer | None:
        named = next((host for host in deployment.members if host.name == name), None)
        return answer(named) if named and any(host is named or host.address == asker for host in hit) else deployment.resolve(asker, name)

    deployment.dns.resolver = resolve
    yield
    deployment.dns.resolver = deployment.resolve


@accident(Kind.LIVE, UNRESOLVED)
def names_vanish(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with answering(deployment, hit, lambda _: Answer(None)):
        yield


@accident(Kind.LIVE, UNRESOLVED)
def silent_dns(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with answering(deployment, hit, lambda _: None):
        yield


@accident(Kind.LIVE, UNRESOLVED)
def slow_dns(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with answering(deployment, hit, lambda host: Answer(host.peer_address, SLOW_DNS_SECONDS)):
        yield


@accident(Kind.LIVE, f"{UNRESOLVED}|{OTHER_NODE}")
def wrong_dns(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with answering(deployment, hit, lambda host: Answer(deployment.next_after(host).peer_address)):
        yield


@contextlib.contextmanager
def firewall(hit: Hit, rule: str) -> Iterator[None]:
    """Applies an nftables rule to the packets between the hosts and other nodes, in both directions."""
    chains = "".join(f"chain {hook} {{ type filter hook {hook} priority 0; ip saddr {PEER_NET}.0/24 {rule}; }}; " for hook in ("input", "output"))
    for host in hit:
        host.run("nft", f"table ip accident {{ {chains} }}")
    yield
    for host in hit:
        host.run("nft", "delete table ip accident")


@accident(Kind.LIVE, NO_CONNECTION)
def firewall_drops(_: Deployment, hit: Hit) -> Iterator[None]:
    with firewall(hit, "tcp flags & (syn | ack) == syn drop"):
        yield


@accident(Kind.LIVE, NO_CONNECTION)
def firewall_rejects(_: Deployment, hit: Hit) -> Iterator[None]:
    with firewall(hit, "tcp flags & (syn | ack) == syn reject with tcp reset"):
        yield


@accident(Kind.LIVE, UNRESOLVED, may_fail_clients=True)
def names_vanish_and_links_reset(deployment: Deployment, hit: Hit) -> Iterator[None]:
    """The nodes have to recover from the reset through the last known addresses. From then on, no client may get an error."""
    with answering(deployment, hit, lambda _: Answer(None)):
        with firewall(hit, "tcp flags & (syn | rst) == 0 reject with tcp reset"):
            time.sleep(0.5)
        deployment.wait_until_healthy()
        yield


@accident(Kind.LIVE, r"cannot assign requested address|free ports?|local ports?")
def no_free_ports(_: Deployment, hit: Hit) -> Iterator[None]:
    def configure(host: Host, port_range: str, reserved: str) -> None:
        host.run("sh", "-ec", f"cd /proc/sys/net/ipv4; echo {port_range} >ip_local_port_range; echo {reserved} >ip_local_reserved_ports")

    usual = hit[0].run("cat", "/proc/sys/net/ipv4/ip_local_port_range").strip()
    for host in hit:
        configure(host, "61000 61001", "61000-61001")
    yield
    for host in hit:
        configure(host, usual, "")


def lowest_free_descriptor(process_id: int) -> int:
    """Samples several times, because a client's short connection may hold one for a moment."""
    free = []
    for _ in range(5):
        used = set(map(int, os.listdir(f"/proc/{process_id}/fd")))
        free.append(next(number for number in itertools.count() if number not in used))
        time.sleep(0.02)
    return min(free)


@accident(Kind.LIVE, r"open files|open-file limit|file descriptors", may_fail_clients=True)
def no_free_descriptors(_: Deployment, hit: Hit) -> Iterator[None]:
    limits = {pid: resource.prlimit(pid, resource.RLIMIT_NOFILE) for pid in (process_of(host.server).pid for host in hit)}
    for pid, (_soft, hard) in limits.items():
        resource.prlimit(pid, resource.RLIMIT_NOFILE, (lowest_free_descriptor(pid), hard))
    yield
    for pid, limit in limits.items():
        with contextlib.suppress(ProcessLookupError):
            resource.prlimit(pid, resource.RLIMIT_NOFILE, limit)


@contextlib.contextmanager
def replaced(hit: Hit, files: Callable[[Host], Mapping[str, str]]) -> Iterator[None]:
    before = {host: {name: (host.files / name).read_text() for name in files(host)} for host in hit}
    for host in hit:
        host.install(files(host))
    yield
    for host in hit:
        host.install(before[host])


@accident(Kind.LIVE, PEER_CERTIFICATE, Named.BOTH)
def certificate_of_another_ca(deployment: Deployment, hit: Hit) -> Iterator[None]:
    files = deployment.new_authority("other-ca").files(CERTIFICATE, KEY)
    with replaced(hit, lambda _: files):
        yield


@accident(Kind.LIVE, PEER_CERTIFICATE, Named.BOTH)
def another_ca_file(deployment: Deployment, hit: Hit) -> Iterator[None]:
    files = deployment.new_authority("other-ca").files(CA)
    with replaced(hit, lambda _: files):
        yield


@accident(Kind.LIVE, PEER_CERTIFICATE, Named.BOTH)
def expired_certificate(deployment: Deployment, hit: Hit) -> Iterator[None]:
    files = deployment.authority.expiring_in(-86400)
    with replaced(hit, lambda _: files):
        yield


@accident(Kind.LIVE, r"certificate.*expired|expired.*certificate", Named.STATUS)
def certificate_expires_in_use(deployment: Deployment, hit: Hit) -> Iterator[None]:
    files = deployment.authority.expiring_in(CERTIFICATE_LIFE_SECONDS)
    with replaced(hit, lambda _: files):
        time.sleep(CERTIFICATE_LIFE_SECONDS)
        yield


def wrong(file: str) -> Callable[[Host], dict[str, str]]:
    """A different content for each node, because the same one on all would be a rotation."""
    return lambda host: {file: f"a mistake on {host.name}"}


@accident(Kind.LIVE, CLUSTER_SECRET, Named.BOTH)
def wrong_secret(_: Deployment, hit: Hit) -> Iterator[None]:
    with replaced(hit, wrong(SECRET_FILE)):
        yield


@contextlib.contextmanager
def restarted(deployment: Deployment, hit: Hit, mistake: contextlib.AbstractContextManager[None]) -> Iterator[None]:
    """Restarts the nodes with the mistake, and at the end without it."""
    with contextlib.ExitStack() as made:
        with deployment.stopped(hit):
            made.enter_context(mistake)
        yield
        with deployment.stopped(hit):
            made.close()


@contextlib.contextmanager
def setting(hit: Hit, name: str, value: Callable[[Host], object]) -> Iterator[None]:
    before = {host: host.settings for host in hit}
    for host in hit:
        host.settings = {**host.settings, name: value(host)}
    yield
    for host in hit:
        host.settings = before[host]


@accident(Kind.RESTART, CLUSTER_SECRET, Named.BOTH)
def wrong_secret_at_restart(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, replaced(hit, wrong(SECRET_FILE))):
        yield


@accident(Kind.RESTART, r"different (requirepass|password)", Named.BOTH)
def wrong_password_at_restart(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, replaced(hit, wrong(PASSWORD_FILE))):
        yield


@accident(Kind.RESTART, r"maxclinets", Named.BOTH, cause_in_status=DOWN)
def typo_at_restart(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, setting(hit, "maxclinets", lambda _: 1000)):
        yield


# A wrong announced address always has an effect: cluster-aware clients are redirected to the wrong node.
@accident(Kind.RESTART, OTHER_NODE, Named.BOTH)
def shared_announced_address(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, setting(hit, "announce-host", lambda _: deployment.next_after(hit[0]).name)):
        yield


@accident(Kind.RESTART, OTHER_NODE, Named.BOTH, scopes=["all"], profiles=["store"])
def swapped_announced_addresses(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, setting(hit, "announce-host", lambda host: deployment.next_after(host).name)):
        yield


def assign(deployment: Deployment, addresses: Mapping[Host, str]) -> None:
    for host in addresses:
        host.run("ip", "addr", "del", f"{host.peer_address}/24", "dev", "eth0")
    for host, address in addresses.items():
        host.run("ip", "addr", "add", f"{address}/24", "dev", "eth0")
        host.peer_address = address
    # As after a gratuitous ARP.
    for host in deployment.hosts:
        host.run("ip", "neigh", "flush", "to", f"{PEER_NET}.0/24")


@accident(Kind.LIVE, f"{OTHER_NODE}|new address|address.*changed", may_fail_clients=True)
def swapped_addresses(deployment: Deployment, hit: Hit) -> Iterator[None]:
    """The IP addresses of running nodes are exchanged, and DNS follows. One node alone exchanges its address with a host that runs no node."""
    ring = [*hit, deployment.spare_of(hit[0])] if len(hit) == 1 else [*hit]
    before = {host: host.peer_address for host in ring}
    assign(deployment, {host: before[other] for host, other in zip(ring, [*ring[1:], ring[0]], strict=True)})
    yield
    assign(deployment, before)


@contextlib.contextmanager
def read_only(hit: Hit) -> Iterator[None]:
    fault_network.run("chmod", "-R", "u-w", *[str(host.data) for host in hit])
    yield
    fault_network.run("chmod", "-R", "u+w", *[str(host.data) for host in hit])


@contextlib.contextmanager
def unmounted(hit: Hit) -> Iterator[None]:
    """The data directories are gone. When they return, they hide whatever was written in their place."""
    for host in hit:
        host.data.rename(host.data.with_suffix(".away"))
    yield
    for host in hit:
        shutil.rmtree(host.data, ignore_errors=True)
        host.data.with_suffix(".away").rename(host.data)


def take_snapshots(hit: Hit) -> None:
    """Open files keep working, so under a light load a node would not need its directory for a long time."""
    for host in hit:
        with contextlib.suppress(*UNAVAILABLE), host.connect() as client:
            client.call("BGSAVE")


@accident(Kind.LIVE, NOT_WRITABLE, may_fail_clients=True)
def read_only_directory(_: Deployment, hit: Hit) -> Iterator[None]:
    with read_only(hit):
        take_snapshots(hit)
        yield


@accident(Kind.RESTART, NOT_WRITABLE, cause_in_status=f"{NOT_WRITABLE}|{DOWN}")
def read_only_directory_at_restart(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, read_only(hit)):
        yield


@accident(Kind.LIVE, r"no such file or directory|directory.*(missing|gone)", may_fail_clients=True)
def missing_directory(_: Deployment, hit: Hit) -> Iterator[None]:
    with unmounted(hit):
        take_snapshots(hit)
        yield


# Nodes that all start with empty directories are a new cluster by design.
@accident(Kind.RESTART, rf"{OTHER_NODE}|empty (data )?directory|directory.*(missing|empty|lost)", scopes=["one"])
def missing_directory_at_restart(deployment: Deployment, hit: Hit) -> Iterator[None]:
    with restarted(deployment, hit, unmounted(hit)):
        yield


@contextlib.contextmanager
def further_nodes(spares: Hit) -> Iterator[None]:
    """Runs nodes on spare hosts. Their clients may get errors, but no wrong value."""
    for spare in spares:
        spare.begin_outage()
        spare.spawn()
        spare.is_in_use = True
    yield
    for spare in spares:
        spare.is_in_use = False
        spare.stop()


@accident(Kind.FURTHER_NODE, r"identity of this node|same identity|copy of", Named.LOG)
def copied_directory(deployment: Deployment, hit: Hit) -> Iterator[None]:
    for host in hit:
        # The running node may delete a file meanwhile.
        copy = partial(shutil.copytree, host.data, deployment.spare_of(host).data, dirs_exist_ok=True)
        wait_until(f"{host.data} is copied", copy, HEALTHY_SECONDS_MAX, retry_on=(OSError,))
    with further_nodes([deployment.spare_of(host) for host in hit]):
        yield


@accident(Kind.FURTHER_NODE, OTHER_NODE, Named.LOG)
def copied_settings(deployment: Deployment, hit: Hit) -> Iterator[None]:
    """A new node announces the address of a member."""
    for host in hit:
        deployment.spare_of(host).settings["announce-host"] = host.name
    with further_nodes([deployment.spare_of(host) for host in hit]):
        yield


def run_alone(spare: Host, *command: str) -> None:
    def has_answered() -> bool:
        with spare.connect() as client:
            client.call(*command)
        return True

    join = spare.settings.pop("join")
    spare.spawn()
    wait_until(f"{spare.server.name} serves alone", has_answered, HEALTHY_SECONDS_MAX, retry_on=UNAVAILABLE, details=spare.server.log_tail)
    spare.stop()
    spare.settings["join"] = join


@accident(Kind.FURTHER_NODE, r"--join leads to cluster", Named.LOG)
def standalone_with_keys_joins(deployment: Deployment, hit: Hit) -> Iterator[None]:
    spares = [deployment.spare_of(host) for host in hit]
    for spare in spares:
        # A cache would have no keys after its restart.
        spare.settings["durability"] = "everysec"
        run_alone(spare, "SET", "key:0", "from the trial run")
    with further_nodes(spares):
        yield
        if remaining := [spare.server.name for spare in spares if not process_of(spare.server).poll()]:
            raise Failed(f"{', '.join(remaining)} did not exit with an error")


@accident(Kind.FURTHER_NODE, is_heavy=True)
def empty_standalone_joins(deployment: Deployment, hit: Hit) -> Iterator[None]:
    spares = [deployment.spare_of(host) for host in hit]
    for spare in spares:
        run_alone(spare, "GET", "key:0")
    with further_nodes(spares):
        yield
        for spare in spares:
            is_removed, text = deployment.command(hit[0], "node", "remove", f"{spare.name}:{PORT}", seconds=HEALTHY_SECONDS_MAX)
            if not is_removed:
                raise Failed(f"{spare.server.name} has not joined, or cannot be removed: {text}")
            # A removed node may exit by itself, with a code that says so.
            spare.server.kill()


def rotate(deployment: Deployment, files: Mapping[str, str], confirmation: str) -> None:
    """Gives all nodes new files. The rolling restart then shows that running and restarted nodes accept each other."""
    for host in deployment.members:
        host.install(files)
    wait_until(f"every node logs {confirmation!r}", lambda: all(confirmation in host.server.log_since(0) for host in deployment.members), ROTATION_SECONDS_MAX)
    for host in deployment.members:
        host.stop()
        host.spawn()
        deployment.wait_until_healthy()


@accident(Kind.PROCEDURE, scopes=["all"])
def rotate_secret(deployment: Deployment, _: Hit) -> Iterator[None]:
    rotate(deployment, {SECRET_FILE: "the next secret of this cluster"}, "now uses the new cluster secret")
    yield


@accident(Kind.PROCEDURE, scopes=["all"])
def replace_ca(deployment: Deployment, _: Hit) -> Iterator[None]:
    rotate(deployment, deployment.new_authority("next-ca").files(CA, CERTIFICATE, KEY), "now uses the new peer certificate")
    yield


@accident(Kind.PROCEDURE, scopes=["all"])
def no_new_connections(_: Deployment, hit: Hit) -> Iterator[None]:
    """A healthy cluster under load opens no connections."""
    before = sum(host.connections_opened() for host in hit)
    time.sleep(QUIET_SECONDS)
    if opened := sum(host.connections_opened() for host in hit) - before:
        raise Failed(f"the nodes opened {opened} connections in {QUIET_SECONDS:.0f} s")
    yield
