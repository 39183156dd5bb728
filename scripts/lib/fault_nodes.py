"""The nodes of a fault run: starting, wiping and damaging them, and asking whether they answer and are whole.

A node's directory holds `data`, or a small tmpfs with `data` in it for the one whose disk is to be filled. With a Network each node lives in
a namespace of its own; without, all listen on 127.0.0.1.
"""

import functools
import glob
import http.client
import os
import shutil
import subprocess

import groups
import server as servers
from harness.cluster import Cluster
from resp import ProtocolError, ReplyError

SHARDS = 64
SLOTS = 16384
# Small segments and logs: snapshots and the freeing of segments happen during the run.
WAL_SEGMENT, WAL_MAX = "1mb", "8mb"
TMPFS_MIB = 160
SECRET = "only-for-the-fault-run"
# Header of a log segment, src/durability/README.md.
SEGMENT_HEADER_BYTES = 512
# A snapshot of an empty shard is about as large.
SNAPSHOT_BYTES_MIN = 200


def slot(key):
    """CRC16 (XMODEM) of a key without a hash tag."""
    crc = 0
    for byte in key.encode():
        crc ^= byte << 8
        for _ in range(8):
            crc = (crc << 1 ^ 0x1021 if crc & 0x8000 else crc << 1) & 0xFFFF
    return crc % SLOTS


@functools.cache
def probe_keys():
    """One key for each shard."""
    found, number = {}, 0
    while len(found) < SHARDS:
        key = f"probe:{number}"
        found.setdefault(slot(key) * SHARDS // SLOTS, key)
        number += 1
    return [found[shard] for shard in range(SHARDS)]


class Node(servers.Server):
    """One server process that may lose its data, and is reached at `host`."""

    def __init__(self, number, directory, data, binary, arguments, host, ports, settings=None):
        super().__init__(f"node {number + 1}", binary, arguments, directory, ports["port"], ports.get("http"), ports.get("cluster"))
        self.number = number
        self.data = data
        self.host = host
        self.disk = None
        self.settings = settings
        # Whether the process is meant to run: one that ended by itself is a failure.
        self.wanted = False

    def client(self, timeout=5.0):
        return super().client(timeout)

    def spawn(self, extra=()):
        self.wanted = True
        super().spawn(extra)

    def kill(self):
        self.wanted = False
        super().kill()

    def stop(self):
        self.wanted = False
        return super().stop()

    def wipe(self):
        shutil.rmtree(self.data)

    def shards(self, what):
        """Shards that this node leads (`led`) or votes in (`voting`); 0 when it does not say."""
        if self.http_port is None:
            return 0
        try:
            return int(groups.total(groups.metrics(self, timeout=3), f"ringfort_worker_shards_{what}"))
        except (OSError, ValueError, http.client.HTTPException):
            return 0

    def why_not_answering(self, keys):
        """None when a write to every shard is taken through this node; otherwise the first thing that went wrong."""
        try:
            with self.client() as client:
                for key, reply in zip(keys, client.pipeline([("SET", key, "1") for key in keys])):
                    if isinstance(reply, ReplyError):
                        return f"{self.name}: SET {key}: {reply}"
        except (OSError, ProtocolError) as error:
            return f"{self.name}: {type(error).__name__}: {error}"
        return None

    def flip_bytes(self, pattern, source):
        """Changes eight bytes in the middle of what a file of this node holds; returns where, or None without such a file."""
        paths = sorted(glob.glob(os.path.join(self.data, "**", pattern), recursive=True))
        source.shuffle(paths)
        least = 16 * SEGMENT_HEADER_BYTES if pattern.endswith(".log") else SNAPSHOT_BYTES_MIN
        for path in paths:
            with open(path, "r+b") as file:
                content = file.read()
                used = len(content.rstrip(b"\0"))
                if used < least:
                    continue
                # Not near the end: what is damaged must have whole records behind it, or it is a torn tail.
                at = source.randrange(used // 4, used // 2)
                file.seek(at)
                file.write(bytes(byte ^ 0xFF for byte in content[at:at + 8]))
                return f"{os.path.basename(path)} at byte {at} of {used}"
        return None


def cluster_of(directory, count, network=None, durability="everysec", threads=1, shards=SHARDS, wal=(WAL_SEGMENT, WAL_MAX), more=()):
    """All nodes of a run."""
    if servers.is_redis(servers.ringfort_binary()):
        return Cluster([_redis(directory)])
    settings = (durability, threads, ["--shards", str(shards), "--wal-segment-bytes", wal[0], "--wal-max-bytes", wal[1], *more])
    ports = [{"port": 6379, "cluster": 7379, "peer": 16379, "http": 8379} if network else servers.free_ports() for _ in range(count)]
    hosts = [network.address(number) if network else "127.0.0.1" for number in range(count)]
    join = ",".join(f"{host}:{port['peer']}" for host, port in zip(hosts, ports))
    return Cluster([_ringfort(directory, number, hosts[number], ports[number], join, settings, count, network) for number in range(count)])


def add(cluster):
    """One more node on this machine, which joins those that are there."""
    number = max(node.number for node in cluster.members) + 1
    join = ",".join(f"{node.host}:{node.flag('--peer-port')}" for node in cluster.members)
    node = _ringfort(os.path.dirname(cluster.directory), number, "127.0.0.1", servers.free_ports(), join, cluster.members[0].settings, 0)
    cluster.members.append(node)
    return node


def _redis(directory):
    """One redis-server stands in, for trying out the run itself."""
    directory = os.path.join(directory, "node-1")
    data = os.path.join(directory, "data")
    os.makedirs(data)
    port = servers.free_port()
    arguments = ["--port", str(port), "--bind", "127.0.0.1", "--dir", data, "--save", "", "--appendonly", "yes"]
    return Node(0, directory, data, servers.ringfort_binary(), arguments, "127.0.0.1", {"port": port})


def _ringfort(directory, number, host, ports, join, settings, expect, network=None):
    durability, threads, more = settings
    directory = os.path.join(directory, f"node-{number + 1}")
    os.makedirs(directory)
    data = os.path.join(directory, "data")
    together = ["--join", join, "--bootstrap-expect", str(expect)] if expect != 1 else []
    arguments = servers.serve_arguments(host, ports, data, durability, 2 * threads, [
        "--http-bind", host, "--peer-bind", host, "--announce-host", host, "--cluster-secret", SECRET, *together,
        "--protected-mode", "no", "--workers", str(threads), "--threads-min", "2", *more,
    ])
    binary = servers.ringfort_binary()
    if network:
        inside = network.inside(number)
        binary, arguments = inside[0], [*inside[1:], os.path.abspath(binary), *arguments]
    return Node(number, directory, data, binary, arguments, host, ports, settings)


def move(cluster, node):
    """Gives a node that is not running other ports. The list to join by is brought up to date, as an operator would: whoever
    comes back with an empty directory finds the others by nothing else."""
    ports = {name: servers.free_port() for name in ("port", "cluster-port", "http-port", "peer-port")}
    peer = node.flag("--peer-port")
    for name, port in ports.items():
        node.set_flag("--" + name, port)
    node.port, node.http_port, node.cluster_port = ports["port"], ports["http-port"], ports["cluster-port"]
    for other in cluster.members:
        members = other.flag("--join").split(",")
        now = f"{node.host}:{ports['peer-port']}"
        other.set_flag("--join", ",".join(now if member == f"{node.host}:{peer}" else member for member in members))


def small_disk(node):
    """Puts a node's data on a small tmpfs, before its first start. Returns None, or why that is impossible."""
    if os.geteuid() != 0:
        return "a full disk needs root, to mount a small tmpfs"
    path = os.path.join(node.directory, "disk")
    os.makedirs(path)
    made = subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={TMPFS_MIB}m", "tmpfs", path], capture_output=True, text=True)
    if made.returncode != 0:
        return f"a full disk cannot be made here: {made.stderr.strip()}"
    node.disk = path
    node.data = os.path.join(path, "data")
    node.set_flag("--dir", node.data)
    return None


def close(cluster):
    cluster.kill(keep_data=True)
    for node in cluster.members:
        if node.disk:
            subprocess.run(["umount", "-l", node.disk], capture_output=True)


def leader(cluster):
    """The node that leads most shards."""
    return max(cluster.members, key=lambda node: node.shards("led"))


def why_not_answering(cluster):
    for node in cluster.members:
        why = node.why_not_answering(probe_keys())
        if why:
            return why
    return None


def why_not_whole(cluster):
    """None when every shard has its voters on all nodes again."""
    if len(cluster.members) == 1:
        return None
    led = sum(node.shards("led") for node in cluster.members)
    voting = [node.shards("voting") for node in cluster.members]
    whole = led >= SHARDS and all(count == led for count in voting)
    return None if whole else f"{led} shards are led; the nodes vote in {', '.join(map(str, voting))}"
