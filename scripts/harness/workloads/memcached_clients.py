"""Uses a memcached port with real clients and load tools. The Python clients must be on the path before this is imported."""

import itertools
import os
import random
import re
import socket
import subprocess
import time
from typing import Any

import memcache
import pylibmc
from pymemcache import serde
from pymemcache.client.base import Client
from pymemcache.client.hash import HashClient
from pymemcache.exceptions import MemcacheError

from harness import tools
from harness.cluster import Cluster, Memcached, running
from harness.errors import Failed
from harness.load import Load, Steps
from harness.waiting import wait_for_port, wait_until
from harness.workloads import memcached_binary

HOST = "127.0.0.1"
# Of one attempt to write, and of one that is made again while a shard has no leader.
ANSWER_SECONDS = 5.0
WRITE_SECONDS_MAX = 30.0
WRITERS = 4
LOAD_SECONDS_MAX = 60


def say(text: str) -> None:
    print(f"memcached: {text}", flush=True)


def try_pymemcache(port: int) -> None:
    client = Client((HOST, port), serde=serde.pickle_serde, timeout=ANSWER_SECONDS, no_delay=True)
    values: dict[str, Any] = {"text": "a b", "number": 7, "bytes": b"\x00\r\n", "list": [1, {"two": 2}]}
    assert client.set_many(values, noreply=False) == []
    assert client.get_many([*values, "none"]) == values
    value, version = client.gets("number")
    assert value == 7
    assert client.cas("number", 8, version) is True
    assert client.cas("number", 9, version) is False
    assert client.cas("none", 9, version) is None
    client.set("count", "18446744073709551615", noreply=False)
    assert client.incr("count", 2) == 1
    assert client.decr("count", 5) == 0
    assert client.add("text", 1, noreply=False) is False
    assert client.replace("none", 1, noreply=False) is False
    assert client.touch("text", 100, noreply=False) is True
    assert client.delete("text", noreply=False) is True
    assert client.get("text") is None
    # The answer to the next request must not be that of this one.
    client.set("quiet", "q", noreply=True)
    assert client.get("quiet") == "q"
    # A node counts its own copies of the data, which follow a write a moment later.
    wait_until("stats counts the items", lambda: int(client.stats()[b"curr_items"]) >= 4, ANSWER_SECONDS, pause_seconds=0.01,
               details=lambda: str(client.stats()))
    assert client.version().startswith(b"1.6")
    client.close()


def try_pylibmc(port: int) -> None:
    client = pylibmc.Client([f"{HOST}:{port}"], behaviors={"cas": True, "tcp_nodelay": True})
    values = {"py-text": "ü", "py-number": 1 << 40, "py-true": True, "py-list": [1.5, None]}
    assert client.set_multi(values) == []
    assert client.get_multi([*values, "py-none"]) == values
    long = "x" * 900_000
    assert client.set("py-long", long, min_compress_len=1000)
    assert client.get("py-long") == long
    value, version = client.gets("py-number")
    assert value == 1 << 40
    assert client.cas("py-number", 1, version)
    assert client.incr("py-number", 4) == 5
    assert client.append("py-joined", "x") is False
    assert client.delete("py-text")
    assert client.get("py-text") is None


def try_python_memcached(port: int) -> None:
    client = memcache.Client([f"{HOST}:{port}"], cache_cas=True, socket_timeout=ANSWER_SECONDS)
    assert client.set("pm", {"a": 1}, time=100)
    assert client.gets("pm") == {"a": 1}
    assert client.cas("pm", {"a": 2})
    assert client.get_multi(["pm", "pm-none"]) == {"pm": {"a": 2}}
    assert client.set_multi({"pm-1": 1, "pm-2": "two"}) == []
    assert client.incr("pm-1") == 2
    assert client.delete_multi(["pm-1", "pm-2"]) == 1
    assert client.get("pm-2") is None


CLIENTS = {"pymemcache": try_pymemcache, "pylibmc": try_pylibmc, "python-memcached": try_python_memcached}


def try_clients(where: str, port: int, directory: str, seed: int) -> None:
    for name, try_client in CLIENTS.items():
        try_client(port)
        say(f"{name} works on {where}")
    try_ruby_and_php(where, port)
    with running(Memcached(directory)) as real:
        responses = memcached_binary.compare(port, real.port, seed=seed, batches=20)
        assert check_exporter_fields(port) == check_exporter_fields(real.port)
    say(f"{responses} binary responses and the counters in stats are memcached's on {where}")


def try_ruby_and_php(where: str, port: int, *login: str) -> None:
    for name, program, script in [("Dalli and Rails' store", "ruby", "client.rb"), ("php-memcached and PHP sessions", "php", "client.php")]:
        subprocess.run([program, tools.SCRIPTS / "clients/memcached" / script, f"{HOST}:{port}", *login], timeout=LOAD_SECONDS_MAX, check=True)
        say(f"{name} work on {where}")


def check_exporter_fields(port: int) -> dict[str, int]:
    """Reads what Prometheus' memcached_exporter reads. It reports a server as down if one of the four commands fails, if a field is not a number, or if
    `cmd_set` or a `cas_` counter is missing. Returns the counters after some known requests."""
    client = Client((HOST, port), timeout=ANSWER_SECONDS, default_noreply=False)
    client.raw_command("stats reset")
    client.set("counted", "5")
    token = client.gets("counted")[1]
    assert [client.cas(key, "6", token) for key in ("counted", "counted", "none")] == [True, False, None]
    for key in ("counted", "none"):
        client.incr(key, 1)
        client.decr(key, 1)
        client.get_many([key, "other"])
        client.touch(key, 100)
        client.delete(key)
    fields = {}
    for command in ("stats", "stats slabs", "stats items", "stats settings"):
        lines = client.raw_command(command, b"END\r\n").decode().splitlines()
        fields[command] = dict(line.removeprefix("STAT ").split(" ", 1) for line in lines)
    general = fields["stats"]
    assert int(fields["stats settings"]["maxconns"]) > 0
    assert int(fields["stats slabs"]["total_malloced"]) > 0
    for name, value in general.items():
        pattern = r"\d+\.\d{6}" if name.startswith("rusage_") else r"\d+"
        assert name in ("version", "libevent") or re.fullmatch(pattern, value), (name, value)
    outcomes = [f"{command}_{outcome}" for command in ("get", "delete", "incr", "decr", "cas", "touch") for outcome in ("hits", "misses")]
    return {name: int(general[name]) for name in [*outcomes, "cas_badval", "cmd_get", "cmd_set", "cmd_touch", "total_items"]}


def try_operating(ports: list[int]) -> None:
    """A client that discovers nodes as on ElastiCache finds all, and memcached's tools list what it has stored."""
    def discover() -> list[tuple[str, int]]:
        config = Client((HOST, ports[0]), timeout=ANSWER_SECONDS).raw_command(b"config get cluster", b"\n\r\nEND\r\n")
        nodes = [node.split("|") for node in config.decode().splitlines()[-1].split(" ")]
        return [(address, int(port)) for _name, address, port in nodes]

    wait_until("discovery has found all nodes", lambda: sorted(port for _, port in discover()) == sorted(ports), ANSWER_SECONDS)
    client = HashClient(discover(), timeout=ANSWER_SECONDS, default_noreply=False)
    client.flush_all()
    keys = sorted(f"listed:{number}" for number in range(500))
    assert client.set_many(dict.fromkeys(keys, "value")) == []
    for command, pattern in ((["/usr/share/memcached/scripts/memcached-tool", f"{HOST}:{ports[1]}", "dump"], r"^add (\S+) 0 0 5$"),
                             (["memcdump", f"--servers={HOST}:{ports[2]}"], r"^(\S+)$")):
        output = subprocess.run(command, capture_output=True, text=True, timeout=LOAD_SECONDS_MAX, check=True).stdout
        assert sorted(re.findall(pattern, output, re.MULTILINE)) == keys, f"{command[0]}: {output[:200]}"
    say("discovery finds three nodes, and memcached-tool and memcdump list all keys")


def try_sasl(node_port: int, port: int) -> None:
    """Gives the cluster a password, for good."""
    with socket.create_connection((HOST, node_port), timeout=LOAD_SECONDS_MAX) as link, link.makefile("rb") as replies:
        for command in (b"ACL SETUSER reader on >pw ~a* +get", b"CONFIG SET requirepass secret"):
            link.sendall(command + b"\r\n")
            assert replies.readline() == b"+OK\r\n"
    memcached_binary.check_sasl(port)
    try_ruby_and_php("a port with SASL", port, "default", "secret")


def memaslap(port: int, sets: float, more: list[str], directory: str) -> dict[str, int]:
    """One run of libmemcached's load; returns its figures."""
    config = os.path.join(directory, "memaslap.cnf")
    with open(config, "w") as file:
        file.write(f"key\n16 16 1\nvalue\n64 64 1\ncmd\n0 {sets}\n1 {1 - sets}\n")
    command = ["memcaslap", "-s", f"{HOST}:{port}", "-F", config, "-T", "1", "-c", "50", *more]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LOAD_SECONDS_MAX, check=False)
    figures = {name: int(value) for name, value in re.findall(r"^(\w+): (\d+)", done.stdout, re.MULTILINE)}
    if done.returncode or "cmd_get" not in figures:
        raise Failed(f"memcaslap failed:\n{done.stdout}{done.stderr}")
    return figures


def try_load(where: str, port: int, seconds: int, directory: str) -> None:
    figures = memaslap(port, 0.2, ["-t", f"{seconds}s", "-v", "0.2"], directory)
    wrong = {name: figures.get(name, 0) for name in ("get_misses", "verify_misses", "verify_failed")}
    if any(wrong.values()):
        raise Failed(f"memcaslap on {where}: {wrong}")
    say(f"memcaslap on {where}: {figures['cmd_get']} gets and {figures['cmd_set']} sets, all verified values right")


class Writes:
    """Numbers that clients write through all nodes, and what was acknowledged last for each key."""

    def __init__(self, ports: list[int]) -> None:
        self.ports = ports
        self.acknowledged: dict[str, str] = {}
        self.retries = 0

    def client(self, number: int, draw: random.Random) -> Steps:
        client: Client | None = None
        for count in itertools.count(1):
            key, value = f"w{number}-{draw.randrange(2000)}", str(count)
            deadline = time.monotonic() + WRITE_SECONDS_MAX
            while self.acknowledged.get(key) != value:
                if time.monotonic() > deadline:
                    raise Failed(f"{key} could not be written for {WRITE_SECONDS_MAX} s")
                if client is None:
                    client = Client((HOST, draw.choice(self.ports)), timeout=ANSWER_SECONDS, connect_timeout=1, no_delay=True)
                try:
                    # The outcome may be unknown until it is acknowledged, so a retry sets the same value.
                    if client.set(key, value, flags=count % 1000, noreply=False):
                        self.acknowledged[key] = value
                except (OSError, MemcacheError):
                    self.retries += 1
                    client.close()
                    client = None
                    time.sleep(0.05)
            yield 1


def kill_leaders(cluster: Cluster, ports: list[int], kills: int, seed: int) -> None:
    writes = Writes(ports)
    with Load(writes.client, WRITERS, seed):
        for number in range(kills):
            time.sleep(2)
            # Each leads a third of the shards.
            member = cluster.members[number % len(cluster.members)]
            member.kill()
            time.sleep(3)
            member.start()
            cluster.settle()
    for port in ports:
        wait_for_port(port)
        client = Client((HOST, port), timeout=ANSWER_SECONDS)
        for key, value in writes.acknowledged.items():
            found = client.raw_command(f"get {key}", b"END\r\n").split(b"\r\n")
            head = f"VALUE {key} {int(value) % 1000} {len(value)}".encode()
            if found[:2] != [head, value.encode()]:
                raise Failed(f"{key} should be {value} at port {port}, and is {found}")
    say(f"{kills} of three nodes killed: {len(writes.acknowledged)} keys hold what was acknowledged last, with their flags, at every node "
        f"({writes.retries} retries)")
