"""Backups of one node and of three, taken while money moves between keys of all shards.

Redis 8.8 loads what is restored, and no money may be missing or counted twice. The same holds for moments between backups, with a node
killed meanwhile. With --store, a backup goes to a local object store instead, is pruned, and is restored. It takes one minute.

Redis 8.8 and SeaweedFS (s3) come from conda-forge through micromamba, unless REDIS8_SERVER and SEAWEEDFS name them. azure installs
azurite with npm, and google installs gcp-storage-emulator with pip.
"""

import argparse
import base64
import contextlib
import hmac
import json
import os
import random
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from resp import Client

import server as servers
from harness import tools
from harness.cluster import Cluster, run_ringfort, running
from harness.errors import Failed
from harness.flags import positive
from harness.load import Load, Steps
from harness.waiting import UNAVAILABLE, wait_for_port, wait_until

SHORT_DEFAULTS = {"seconds": 1}
ACCOUNTS = 300
START = 1000
MOVERS = 4
TOTAL = ACCOUNTS * START
# Stores and signatures encode each of these characters in their own way.
PREFIX = "my shop/grün+100%=a&b"
LIBRARY = "#!lua name=counting\nredis.register_function('count', function(keys, args) return redis.call('INCRBY', keys[1], args[1]) end)"


def ringfort(*words: str) -> str:
    return run_ringfort(*words, seconds=120).stdout


def fill(client: Client) -> None:
    """Accounts, and a key of every type."""
    client.pipeline([("SET", f"account:{number}", START) for number in range(ACCOUNTS)])
    client.call("FUNCTION", "LOAD", LIBRARY)
    client.pipeline([
        ("SET", "text", "a" * 5000), ("SET", "soon", "gone", "EX", 3000), ("RPUSH", "list", *range(500)), ("SADD", "numbers", 3, 1, 2),
        ("SADD", "words", "a", "b"), ("ZADD", "sorted", "1.5", "a", 2, "b"), ("HSET", "hash", "a", 1, "b", "x" * 100), ("XADD", "stream", "1-1", "a", 1),
        ("XGROUP", "CREATE", "stream", "readers", "0"), ("PFADD", "some", "a", "b"), ("HSET", "timed", "a", 1), ("HEXPIRE", "timed", 3000, "FIELDS", 1, "a"),
    ])


KEYS = ["text", "soon", "list", "numbers", "words", "sorted", "hash", "stream", "some", "timed"]


def move_money(port: int, number: int, draw: random.Random) -> Steps:
    """Moves money between any two accounts, in a transaction or a script, and counts each move in the data too."""
    script = "redis.call('DECRBY', KEYS[1], ARGV[1]); redis.call('INCRBY', KEYS[2], ARGV[1])"
    while True:
        with contextlib.suppress(*UNAVAILABLE), Client(port) as client:
            while True:
                first, second = (f"account:{account}" for account in draw.sample(range(ACCOUNTS), 2))
                if draw.random() < 0.5:
                    client.call("EVAL", script, 2, first, second, draw.randrange(1, 50))
                else:
                    client.pipeline([("MULTI",), ("DECR", first), ("INCR", second), ("EXEC",)])
                client.call("FCALL", "count", 1, f"moved:{number}", 1)
                yield 1
        # A leader was killed.
        time.sleep(0.1)
        yield 0


def values(client: Client) -> list[Any]:
    ask: list[tuple[object, ...]] = [
        ("GET", "text"), ("GET", "soon"), ("LRANGE", "list", 0, -1), ("SMEMBERS", "numbers"), ("SMEMBERS", "words"),
        ("ZRANGE", "sorted", 0, -1, "WITHSCORES"), ("HMGET", "hash", "a", "b"), ("XRANGE", "stream", "-", "+"), ("PFCOUNT", "some"), ("HGETALL", "timed"),
    ]
    ask += [("PEXPIRETIME", key) for key in KEYS] + [("HPEXPIRETIME", "timed", "FIELDS", 1, "a"), ("XINFO", "GROUPS", "stream")]
    found = client.pipeline(ask)
    return [sorted(value) if command[0] == "SMEMBERS" else value for command, value in zip(ask, found, strict=True)]


def check(vault: str, directory: str, wanted: list[Any], what: str, *more: str) -> int:
    """Has Redis load what is restored. Gives how often money was moved."""
    place = os.path.join(directory, "restored")
    os.makedirs(place, exist_ok=True)
    ringfort("restore", vault, "--as-rdb", os.path.join(place, "dump.rdb"), *more)
    port = servers.free_port()
    redis = servers.Server("redis", tools.need_redis_8(), ["--port", str(port), "--save", "", "--dir", place], place, port)
    try:
        redis.start()
        with redis.client() as client:
            balances = [int(balance) for balance in client.pipeline([("GET", f"account:{number}") for number in range(ACCOUNTS)])]
            if sum(balances) != TOTAL:
                raise Failed(f"{what}: {sum(balances)} in all accounts, not {TOTAL}")
            found = values(client)
            if found != wanted:
                differing = [(ours, theirs) for ours, theirs in zip(wanted, found, strict=True) if ours != theirs]
                raise Failed(f"{what}: other values: {differing}")
            client.call("FCALL", "count", 1, "moved:0", 1)
            return sum(int(count or 0) for count in client.pipeline([("GET", f"moved:{number}") for number in range(MOVERS)])) - 1
    finally:
        redis.kill()


def one_moment(group: Cluster, directory: str, seconds: float, seed: int) -> None:
    vault, http = os.path.join(directory, "backups"), f"127.0.0.1:{group.members[0].http_port}"
    with group.client() as client:
        fill(client)
        wanted = values(client)
    with Load(partial(move_money, group.port), MOVERS, seed) as movers:
        for attempt in range(2):
            time.sleep(seconds)
            before = movers.count
            began = time.monotonic()
            print(f"  {ringfort('backup', vault, '--http', http).strip()} in {time.monotonic() - began:.1f} s")
            after = movers.count
            counted = check(vault, directory, wanted, f"backup {attempt + 1}")
            if not before <= counted <= after + MOVERS:
                raise Failed(f"{counted} moves are in the backup, which was made between {before} and {after}")


def any_moment(group: Cluster, directory: str, seconds: float, seed: int) -> None:
    """The log is followed. A node is killed, where there are others, and in the end somebody removes everything."""
    vault = os.path.join(directory, "followed")
    http = ",".join(f"127.0.0.1:{member.http_port}" for member in group.members)
    with group.client() as client:
        wanted = values(client)
        client.pipeline([("DEL", f"moved:{number}") for number in range(MOVERS)])
    follower = subprocess.Popen(
        [servers.ringfort_binary(), "backup", vault, "--follow", "--http", http], stdout=subprocess.PIPE, text=True, env=servers.clean_environment())
    try:
        assert follower.stdout is not None
        print(f"  {follower.stdout.readline().strip()}")
        moments = []
        with Load(partial(move_money, group.port), MOVERS, seed) as movers:
            for step in range(3):
                time.sleep(seconds)
                moments.append((time.time(), movers.count))
                if step == 0 and len(group.members) > 1:
                    group.members[-1].kill()
                    time.sleep(3)
        time.sleep(1.5)
        moments.append((time.time(), movers.count))
        time.sleep(1.5)
        with group.client() as client:
            client.call("FLUSHALL")
        time.sleep(8)
        follower.terminate()
        if follower.wait(30) != 0:
            raise Failed(f"the follower ended with {follower.returncode}")
        for moment, moved in moments:
            counted = check(vault, directory, wanted, f"the moment {moment}", "--at", str(int(moment * 1000)))
            if abs(counted - moved) > max(2 * MOVERS, moved // 10):
                raise Failed(f"{counted} moves by then, and {moved} were counted")
        print(f"  {len(moments)} moments between backups, the last one before a FLUSHALL: all there")
    finally:
        follower.kill()


def with_flags(directory: str) -> None:
    """What memcached's clients have put beside an item comes back, too: it tells them what the bytes mean."""
    port = servers.free_port()
    member = servers.ringfort(directory, extra=["--shards", "8", "--memcached-port", str(port)])

    def ask(line: bytes) -> bytes:
        with socket.create_connection(("127.0.0.1", port), timeout=30) as memcached:
            memcached.sendall(line + b"\r\nquit\r\n")
            return b"".join(iter(lambda: memcached.recv(1 << 16), b""))

    try:
        member.start()
        ask(b"set item 42 3000 5\r\nthing")
        wanted = ask(b"get item")
        vault = os.path.join(directory, "items")
        ringfort("backup", vault, "--http", f"127.0.0.1:{member.http_port}")
        ask(b"flush_all")
        ringfort("restore", vault, "--port", str(member.port))
        if b" 42 " not in wanted or ask(b"get item") != wanted:
            raise Failed(f"an item was {wanted!r}, and came back as {ask(b'get item')!r}")
        print("  an item of memcached's clients came back with its flags")
    finally:
        member.kill()


def started(words: list[str], port: int) -> subprocess.Popen[bytes]:
    """A server that listens on a port."""
    store = subprocess.Popen(words, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        wait_for_port(port)
    except BaseException:
        store.kill()
        raise
    return store


class ObjectStore(NamedTuple):
    """One that runs here."""

    process: subprocess.Popen[bytes]
    place: str
    # A place that is not there, and what is said of it.
    nowhere: str
    told: str


def forget_real_stores() -> None:
    """The caller's variables could lead to a real store. Call this after installing the emulator, which may need the proxy."""
    for name in [name for name in os.environ if name.upper().startswith(("AWS_", "AZURE_")) or name.upper().endswith("_PROXY")]:
        del os.environ[name]


def s3(directory: str) -> ObjectStore:
    """SeaweedFS, which speaks S3."""
    weed = tools.seaweedfs()
    if not weed:
        raise Failed("SeaweedFS is not available")
    forget_real_stores()
    ports = {name: servers.free_port() for name in ("master", "volume", "filer", "s3")}
    data, users = os.path.join(directory, "seaweed"), os.path.join(directory, "users.json")
    os.makedirs(data)
    user = {"name": "backup", "credentials": [{"accessKey": "key", "secretKey": "hidden"}], "actions": ["Read", "Write", "List"]}
    with open(users, "w", encoding="utf-8") as file:
        json.dump({"identities": [user]}, file)
    words = [weed, "server", f"-dir={data}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-s3", f"-s3.config={users}", "-s3.port.iceberg=0"]
    for name, port in ports.items():
        words += [f"-{name}.port={port}", f"-{name}.port.grpc={servers.free_port()}"]
    store = started(words, ports["s3"])
    os.environ.update(AWS_ACCESS_KEY_ID="key", AWS_SECRET_ACCESS_KEY="hidden", AWS_ENDPOINT_URL=f"http://127.0.0.1:{ports['s3']}")
    # Where it keeps its buckets.
    made = urllib.request.Request(f"http://127.0.0.1:{ports['filer']}/buckets/bucket/", method="POST")
    urllib.request.urlopen(made, timeout=5).close()
    return ObjectStore(store, f"s3://bucket/{PREFIX}", "s3://nowhere", "NoSuchBucket: The specified bucket does not exist")


def azure(directory: str) -> ObjectStore:
    """The same for Azure's blob storage."""
    home = tools.TARGET / "peers/azurite"
    azurite = home / "node_modules/.bin/azurite-blob"
    if not azurite.exists():
        tools.execute([tools.need("npm", "npm"), "install", "--silent", "--prefix", home, "azurite@3"], "npm could not install azurite")
    forget_real_stores()
    port, account, key = servers.free_port(), "shop", base64.b64encode(b"hidden").decode()
    os.environ.update(
        AZURITE_ACCOUNTS=f"{account}:{key}", AZURE_STORAGE_ACCOUNT=account, AZURE_STORAGE_KEY=key,
        AZURE_STORAGE_SERVICE_ENDPOINT=f"http://127.0.0.1:{port}/{account}")
    words = [str(azurite), "--blobHost", "127.0.0.1", "--blobPort", str(port), "--location", directory, "--silent", "--skipApiVersionCheck",
             "--disableTelemetry"]
    store = started(words, port)
    date = time.strftime("%a, %d %b %Y %H:%M:%S GMT", time.gmtime())
    text = "PUT" + "\n" * 12 + f"x-ms-date:{date}\nx-ms-version:2019-12-12\n/{account}/{account}/container\nrestype:container"
    signature = base64.b64encode(hmac.digest(b"hidden", text.encode(), "sha256")).decode()
    headers = {"x-ms-date": date, "x-ms-version": "2019-12-12", "Authorization": f"SharedKey {account}:{signature}"}
    url = f"http://127.0.0.1:{port}/{account}/container?restype=container"
    urllib.request.urlopen(urllib.request.Request(url, method="PUT", headers=headers), timeout=5).close()
    return ObjectStore(store, f"az://container/{PREFIX}", "az://nowhere", "there is no such container")


def google(directory: str) -> ObjectStore:
    """The same for Google's Cloud Storage. Who asks is not looked at."""
    emulator = tools.pip_install("peers/google", "gcp-storage-emulator==2026.7.19") / "gcp-storage-emulator"
    forget_real_stores()
    port = servers.free_port()
    os.environ["STORAGE_EMULATOR_HOST"] = f"127.0.0.1:{port}"
    words = [str(emulator), "start", "--host", "127.0.0.1", "--port", str(port), "--in-memory", "--default-bucket", "bucket"]
    return ObjectStore(started(words, port), f"gs://bucket/{PREFIX}", "gs://nowhere", "there is no such bucket")


OBJECT_STORES = {"s3": s3, "azure": azure, "google": google}


def prune(place: str, http: str) -> None:
    """A followed backup removes the earlier ones, and what remains can be restored."""
    def oldest() -> int:
        return int(json.loads(ringfort("backup", "list", place, "-o", "json"))["backups"][0]["moment_ms"])

    def has_pruned() -> bool:
        if follower.poll() is not None:
            raise Failed(f"the follower ended with {follower.returncode} before it removed old backups")
        return oldest() != first

    first = oldest()
    time.sleep(1)  # The earlier backups must be older than --keep.
    words = [servers.ringfort_binary(), "backup", place, "--follow", "--every", "1h", "--keep", "1s", "--http", http]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL, env=servers.clean_environment()) as follower:
        try:
            wait_until("old backups are removed", has_pruned, 60, pause_seconds=0.2)
        finally:
            follower.terminate()
    if follower.returncode != 0:
        raise Failed(f"the follower ended with {follower.returncode}")


def in_object_store(begin: Callable[[str], ObjectStore], directory: str) -> None:
    """What comes back from an object store is what went there; a place that is not there is told."""
    member, store = servers.ringfort(directory, extra=["--shards", "4"]), None
    try:
        store = begin(directory)
        member.start()
        http = f"127.0.0.1:{member.http_port}"
        with member.client() as client:
            fill(client)
            wanted = values(client)
            print(f"  {ringfort('backup', store.place, '--http', http).strip()}")
            print(f"  {ringfort('backup', store.place, '--http', http).strip()}")
            prune(store.place, http)
            client.call("FLUSHALL")
            ringfort("restore", store.place, "--port", str(member.port))
            if values(client) != wanted:
                raise Failed("other values came back")
        try:
            ringfort("backup", store.nowhere, "--http", http)
        except Failed as error:
            if store.told in str(error):
                return
            raise
        raise Failed("a place that is not there was not told")
    finally:
        member.kill()
        if store:
            store.process.kill()


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=positive(float), default=3, help="how long money moves before each backup (default %(default)s)")
    parser.add_argument("--store", choices=OBJECT_STORES, help="check a backup in this kind of object store instead")


def run(options: argparse.Namespace, directory: str) -> None:
    if options.store:
        in_object_store(OBJECT_STORES[options.store], directory)
        return
    tools.need_redis_8()
    with_flags(directory)
    for nodes in (1, 3):
        print(f"{nodes} node{'s' if nodes > 1 else ''}")
        place = os.path.join(directory, str(nodes))
        os.makedirs(place)
        with running(Cluster.ringfort(place, nodes, ("--shards", "8"))) as group:
            one_moment(group, place, options.seconds, options.seed)
            any_moment(group, place, options.seconds, options.seed)
