"""The memcached port in text and binary, with memcached's Python, Ruby and PHP clients and load tools, on one node and on three.

The facts in tests/e2e/memcached must hold for a real memcached too, and acknowledged writes must survive killed leaders. --short takes at most
a minute.

Needs cargo, Python's venv, the package registries, and the Debian packages memcached, libmemcached-tools, libsasl2-modules, ruby-dalli,
ruby-activesupport, php-cli and php-memcached.
"""

import argparse
import os
import re
import subprocess
import sys

import server as servers
from harness import tools
from harness.cluster import Cluster, Memcached, running
from harness.errors import Failed
from harness.waiting import wait_for_port


def install_clients() -> None:
    """Also puts the Python clients on this process's path."""
    tools.need("memcached", "memcached")
    tools.need("memcaslap", "libmemcached-tools")
    tools.need("ruby", "ruby-dalli ruby-activesupport")
    tools.need("php", "php-cli php-memcached libsasl2-modules")
    programs = tools.pip_install("memcached", "--requirement", str(tools.SCRIPTS / "clients/memcached/requirements.txt"))
    sys.path[:0] = map(str, programs.parent.glob("lib/python*/site-packages"))


def compare_facts(directory: str) -> None:
    """What tests/e2e/memcached says of memcached is so."""
    with running(Memcached(directory)) as real:
        environment = dict(os.environ, RINGFORT_MEMCACHED_ADDR=f"{real.host}:{real.port}")
        test = ["cargo", "test", "--quiet", "--workspace", "--test", "e2e", "every_file", "--", "--nocapture"]
        done = subprocess.run(test, env=environment, cwd=tools.ROOT, capture_output=True, text=True, check=False)
    checked = re.search(r"\d+ steps on .* checked", done.stdout)
    if done.returncode or not checked:
        raise Failed(f"the facts differ:\n{done.stdout}{done.stderr}")
    print(f"memcached: {checked.group()}")


def run(options: argparse.Namespace, directory: str) -> None:
    install_clients()
    from harness.workloads.memcached_clients import kill_leaders, try_clients, try_load, try_operating, try_sasl

    compare_facts(directory)
    load_seconds, kills = (2, 1) if options.short else (10, 6)
    port = servers.free_port()
    with running(servers.ringfort(directory, threads=2, extra=["--memcached-port", str(port)])) as node:
        wait_for_port(port)
        try_clients("one node", port, directory, options.seed + 1)
        try_load("one node", port, load_seconds, directory)
        try_sasl(node.port, port)
    cluster = Cluster.ringfort(directory)
    ports = cluster.add_port("--memcached-port")
    with running(cluster):
        for port in ports:
            wait_for_port(port)
        try_clients("three nodes", ports[1], directory, options.seed + 1)
        try_load("three nodes", ports[2], load_seconds, directory)
        try_operating(ports)
        kill_leaders(cluster, ports, kills, options.seed)
        try_sasl(cluster.members[1].port, ports[1])
    print("memcached: all well")
