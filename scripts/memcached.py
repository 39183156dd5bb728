"""memcached's clients on one node and on three; see memcached.sh."""

import argparse
import importlib
import os
import random
import re
import socket
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import memcache
import memcached_binary
import pylibmc
from pymemcache import serde
from pymemcache.client.base import Client
from pymemcache.exceptions import MemcacheError

# These have no annotations.
servers: Any = importlib.import_module("server")
groups: Any = importlib.import_module("groups")

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
HOST = "127.0.0.1"
# Of one attempt to write, and of one that is made again while a shard has no leader.
ANSWER_SECONDS = 5.0
WRITE_SECONDS_MAX = 30.0
WRITERS = 4
LOAD_SECONDS_MAX = 60


def say(text: str) -> None:
    print(f"memcached: {text}", flush=True)


@contextmanager
def memcached() -> Iterator[tuple[int, subprocess.Popen[bytes]]]:
    """The real one, with its default settings."""
    port = servers.free_port()
    command = ["memcached", "-l", HOST, "-p", str(port), "-U", "0"]
    if os.geteuid() == 0:
        command += ["-u", "nobody"]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        await_port(port)
        yield port, process
    finally:
        process.terminate()
        process.wait()


def await_port(port: int) -> None:
    deadline = time.monotonic() + 30
    while True:
        try:
            socket.create_connection((HOST, port), timeout=5).close()
            return
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def compare_facts() -> None:
    """What tests/e2e/memcached says of memcached is so."""
    with memcached() as (port, _):
        environment = dict(os.environ, RINGFORT_MEMCACHED_ADDR=f"{HOST}:{port}")
        test = ["cargo", "test", "--quiet", "--workspace", "--test", "e2e", "every_file", "--", "--nocapture"]
        done = subprocess.run(test, env=environment, cwd=ROOT, capture_output=True, text=True, check=False)
    checked = re.search(r"\d+ steps on .* checked", done.stdout)
    if done.returncode or not checked:
        sys.exit(f"memcached: the facts differ:\n{done.stdout}{done.stderr}")
    say(checked.group())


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
    deadline = time.monotonic() + ANSWER_SECONDS
    while int((stats := client.stats())[b"curr_items"]) < 4:
        assert time.monotonic() < deadline, stats
        time.sleep(0.01)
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


def try_clients(where: str, port: int) -> None:
    for name, try_client in CLIENTS.items():
        try_client(port)
        say(f"{name} works on {where}")
    try_ruby_and_php(where, port)
    with memcached() as (other_port, _):
        responses = memcached_binary.compare(port, other_port, seed=1, batches=20)
        assert check_exporter_fields(port) == check_exporter_fields(other_port)
    say(f"{responses} binary responses and the counters in stats are memcached's on {where}")


def try_ruby_and_php(where: str, port: int, *login: str) -> None:
    for name, program, script in [("Dalli and Rails' store", "ruby", "client.rb"), ("php-memcached and PHP sessions", "php", "client.php")]:
        subprocess.run([program, os.path.join(ROOT, "scripts/memcached", script), f"{HOST}:{port}", *login], timeout=LOAD_SECONDS_MAX, check=True)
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
        sys.exit(f"memcached: memcaslap failed:\n{done.stdout}{done.stderr}")
    return figures


def try_load(where: str, port: int, seconds: int, directory: str) -> None:
    figures = memaslap(port, 0.2, ["-t", f"{seconds}s", "-v", "0.2"], directory)
    wrong = {name: figures.get(name, 0) for name in ("get_misses", "verify_misses", "verify_failed")}
    if any(wrong.values()):
        sys.exit(f"memcached: memcaslap on {where}: {wrong}")
    say(f"memcaslap on {where}: {figures['cmd_get']} gets and {figures['cmd_set']} sets, all verified values right")


class Writer(threading.Thread):
    """Writes numbers through all nodes in turn, and keeps what was acknowledged."""

    def __init__(self, number: int, ports: list[int]) -> None:
        super().__init__(daemon=True)
        self.number = number
        self.ports = ports
        self.is_over = threading.Event()
        self.acknowledged: dict[str, str] = {}
        self.retries = 0

    def run(self) -> None:
        draw = random.Random(self.number)
        client: Client | None = None
        count = 0
        while not self.is_over.is_set():
            count += 1
            key, value = f"w{self.number}-{draw.randrange(2000)}", str(count)
            deadline = time.monotonic() + WRITE_SECONDS_MAX
            while time.monotonic() < deadline:
                try:
                    if client is None:
                        port = draw.choice(self.ports)
                        client = Client((HOST, port), timeout=ANSWER_SECONDS, connect_timeout=1, no_delay=True)
                    # Its outcome may be unknown until it was acknowledged: a repetition sets the same.
                    if client.set(key, value, flags=count % 1000, noreply=False):
                        self.acknowledged[key] = value
                        break
                except (OSError, MemcacheError):
                    self.retries += 1
                    if client is not None:
                        client.close()
                    client = None
                    time.sleep(0.05)
            else:
                sys.exit(f"memcached: {key} could not be written for {WRITE_SECONDS_MAX} s")


def kill_leaders(group: Any, ports: list[int], kills: int) -> None:
    writers = [Writer(number, ports) for number in range(WRITERS)]
    for writer in writers:
        writer.start()
    for number in range(kills):
        time.sleep(2)
        # Each leads a third of the shards.
        member = group.members[number % len(group.members)]
        member.kill()
        time.sleep(3)
        member.start()
        group.settle()
    for writer in writers:
        writer.is_over.set()
    for writer in writers:
        writer.join(WRITE_SECONDS_MAX + ANSWER_SECONDS)
    written = 0
    for port in ports:
        await_port(port)
        client = Client((HOST, port), timeout=ANSWER_SECONDS)
        for writer in writers:
            written += len(writer.acknowledged) if port == ports[0] else 0
            for key, value in writer.acknowledged.items():
                found = client.raw_command(f"get {key}", b"END\r\n").split(b"\r\n")
                head = f"VALUE {key} {int(value) % 1000} {len(value)}".encode()
                if found[:2] != [head, value.encode()]:
                    sys.exit(f"memcached: {key} should be {value} at port {port}, and is {found}")
    retries = sum(writer.retries for writer in writers)
    say(f"{kills} of three nodes killed: {written} keys hold what was acknowledged last, with their flags, at every node ({retries} attempts were made again)")


def run(directory: str, is_short: bool) -> None:
    compare_facts()
    port = servers.free_port()
    node = servers.ringfort(directory, threads=2, extra=["--memcached-port", str(port)])
    try:
        node.start()
        await_port(port)
        try_clients("one node", port)
        try_load("one node", port, 2 if is_short else 10, directory)
        try_sasl(node.port, port)
    finally:
        node.kill()
    group = groups.ringfort_cluster(directory)
    ports = [servers.free_port() for _ in group.members]
    for member, member_port in zip(group.members, ports, strict=True):
        member.arguments += ["--memcached-port", str(member_port)]
    try:
        group.start()
        for member_port in ports:
            await_port(member_port)
        try_clients("three nodes", ports[1])
        try_load("three nodes", ports[2], 2 if is_short else 10, directory)
        kill_leaders(group, ports, 1 if is_short else 6)
        try_sasl(group.members[1].port, ports[1])
    finally:
        group.kill()


def cpu_seconds(process_id: int) -> float:
    """As in `Server.cpu_seconds`."""
    return time.clock_gettime((~process_id << 3) | 2)


# What memcached-load is told: what to do, and with how many keys at once.
BENCH = {"set": ["set", "1"], "get": ["get", "1"], "get of 10 keys": ["get", "10"], "binary set": ["binary-set", "1"], "binary get": ["binary-get", "1"]}
OPERATIONS = int(os.environ.get("MEMCACHED_OPERATIONS", "200000"))


def load(port: int, what: str, keys: str) -> int:
    """One run; returns operations a second."""
    command = [os.environ["MEMCACHED_LOAD"], f"{HOST}:{port}", what, str(OPERATIONS), keys]
    done = subprocess.run(command, capture_output=True, text=True, timeout=LOAD_SECONDS_MAX, check=False)
    if done.returncode:
        sys.exit(f"memcached: {' '.join(command)}: {done.stderr}")
    return int(done.stdout)


def bench(directory: str, rounds: int) -> None:
    """CPU time of the server for each operation, in turns: both run, and one of them is idle."""
    port = servers.free_port()
    node = servers.ringfort(directory, extra=["--memcached-port", str(port)])
    # With the default settings.
    at = node.arguments.index("--threads")
    del node.arguments[at : at + 2]
    try:
        node.start()
        await_port(port)
        with memcached() as (other_port, other):
            sides = [(other_port, other.pid), (port, node.process.pid)]
            for side_port, _ in sides:
                load(side_port, "fill", "1")
            print("| what | memcached, µs | ringfort, µs | ratio | operations/s |")
            print("|---|---|---|---|---|")
            for what, arguments in BENCH.items():
                taken: list[list[float]] = [[], []]
                rates: list[list[int]] = [[], []]
                for _ in range(rounds):
                    for side, (side_port, process_id) in enumerate(sides):
                        before = cpu_seconds(process_id)
                        rates[side].append(load(side_port, arguments[0], arguments[1]))
                        taken[side].append((cpu_seconds(process_id) - before) / OPERATIONS * 1e6)
                memcached_us, ringfort_us = (statistics.median(samples) for samples in taken)
                ratio, shown = ringfort_us / memcached_us, ", ".join(f"{statistics.median(side):.0f}" for side in rates)
                print(f"| {what} | {memcached_us:.2f} | {ringfort_us:.2f} | {ratio:.2f} | {shown} |", flush=True)
    finally:
        node.kill()


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--bench", action="store_true")
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    directory = servers.work_dir("memcached")
    try:
        if arguments.bench:
            bench(directory, arguments.rounds)
        else:
            run(directory, arguments.short)
            say("all well")
    finally:
        servers.remove(directory)


if __name__ == "__main__":
    main()
