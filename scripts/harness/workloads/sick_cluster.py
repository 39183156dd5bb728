"""Nodes, each with its own network namespace and disk, and the faults that one of them can have."""

import contextlib
import signal
import urllib.request
from collections.abc import Iterator, Sequence
from pathlib import Path

import fault_network
from resp import Client

import server as servers
from harness import tools
from harness.cluster import process_of
from harness.key_placement import shard_leaders
from harness.waiting import UNAVAILABLE, wait_until

FAULTS = ("kill", "hang", "cut", "one-way-cut", "full-disk", "slow-sync", "packet-loss", "link-cut")
PORT, HTTP_PORT, PEER_PORT, SENTINEL_PORT = 6379, 8379, 16379, 26379
DISK_SIZE = "600m"
LOSS_PERCENT = 20


class SickCluster:
    def __init__(self, directory: Path, network: fault_network.Network, nodes: int) -> None:
        self.directory, self.network = directory, network
        self.hosts: list[str] = [network.address(node) for node in range(nodes)]
        self.servers: list[servers.Server] = []

    def master(self) -> int:
        """The Sentinel master, once all nodes have caught up and list the others as replicas."""
        named: set[str] = set()

        def agree() -> bool:
            named.clear()
            for host in self.hosts:
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{host}:{HTTP_PORT}/readyz?caught-up", timeout=5).close()
                with Client(SENTINEL_PORT, host=host) as sentinel:
                    named.add(sentinel.call("SENTINEL", "get-master-addr-by-name", "mymaster")[0].decode())
                    if [row[row.index(b"flags") + 1] for row in sentinel.call("SENTINEL", "replicas", "mymaster")] != [b"slave"] * (len(self.hosts) - 1):
                        return False
            return len(named) == 1

        wait_until("the nodes agree on a master", agree, 60, retry_on=UNAVAILABLE)
        return self.hosts.index(named.pop())

    def leader(self) -> int:
        """The leader of the first slot."""
        return self.hosts.index(shard_leaders(f"{self.hosts[0]}:{HTTP_PORT}")[0][2]["host"])

    def inject(self, fault: str, node: int, master: int) -> None:
        others = [other for other in range(len(self.hosts)) if other != node]
        if fault in ("kill", "hang"):
            process_of(self.servers[node]).send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
        elif fault in ("cut", "one-way-cut"):
            for other in others:
                (self.network.cut_both if fault == "cut" else self.network.cut)(other, node)
        elif fault == "full-disk":
            with contextlib.suppress(OSError), (self.directory / f"node{node}/neighbour").open("wb", buffering=0) as file:
                while file.write(bytes(1 << 20)):
                    pass
        elif fault == "slow-sync":
            (self.directory / f"slow{node}").touch()
        else:
            # A master at the other end could be replaced, and would then close its clients' connections.
            peer = min(other for other in others if other != master)
            share = f"numgen random mod 100 < {LOSS_PERCENT}" if fault == "packet-loss" else ""
            for sender, receiver in ((node, peer), (peer, node)):
                rule = f"add rule ip loss input ip saddr {self.hosts[sender]} {share} drop"
                rules = f"add table ip loss; add chain ip loss input {{ type filter hook input priority 0; }}; {rule}"
                fault_network.run(*self.network.inside(receiver), tools.need("nft", "nftables"), rules)


@contextlib.contextmanager
def sick_cluster(directory: Path, flags: Sequence[str], nodes: int = 3) -> Iterator[SickCluster]:
    directory.mkdir()
    library = directory / "slow_sync.so"
    tools.execute([tools.need("cc", "gcc"), "-shared", "-fPIC", "-o", str(library), str(Path(__file__).with_name("slow_sync.c"))], "cannot build slow_sync.c")
    with contextlib.ExitStack() as stack:
        cluster = SickCluster(directory, fault_network.Network(nodes), nodes)
        stack.callback(cluster.network.remove)
        join = ",".join(f"{host}:{PEER_PORT}" for host in cluster.hosts)
        for node, host in enumerate(cluster.hosts):
            disk = directory / f"node{node}"
            disk.mkdir()
            fault_network.run("mount", "-t", "tmpfs", "-o", f"size={DISK_SIZE},mode=700", "disk", str(disk))
            stack.callback(fault_network.run, "umount", "--lazy", str(disk))
            line: list[str] = [
                *cluster.network.inside(node), "env", f"LD_PRELOAD={library}", f"SLOW_SYNC_SWITCH={directory}/slow{node}", servers.ringfort_binary(), "serve",
                "--dir", str(disk), "--bind", host, "--http-bind", host, "--peer-bind", host, "--join", join, "--bootstrap-expect", str(nodes),
                "--cluster-secret", "the secret of this benchmark", "--protected-mode", "no", "--sentinel-port", str(SENTINEL_PORT),
                "--threads", "1", *flags,
            ]
            cluster.servers.append(servers.Server(f"node {node}", line[0], line[1:], str(disk), PORT))
            cluster.servers[node].spawn()
            stack.callback(cluster.servers[node].kill)
        yield cluster
