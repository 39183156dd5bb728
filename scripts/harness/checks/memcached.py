"""The memcached port, with memcached's clients and load tools, on one node and on three.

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

import groups

import server as servers
from harness import tools
from harness.cluster import await_port, memcached
from harness.errors import Failed


def install_clients() -> None:
    """Also puts the Python clients on this process's path."""
    tools.need("memcached", "memcached")
    tools.need("memcaslap", "libmemcached-tools")
    tools.need("ruby", "ruby-dalli ruby-activesupport")
    tools.need("php", "php-cli php-memcached libsasl2-modules")
    programs = tools.pip_install("memcached", "--requirement", str(tools.SCRIPTS / "clients/memcached/requirements.txt"))
    sys.path[:0] = map(str, programs.parent.glob("lib/python*/site-packages"))


def compare_facts() -> None:
    """What tests/e2e/memcached says of memcached is so."""
    with memcached() as (port, _):
        environment = dict(os.environ, RINGFORT_MEMCACHED_ADDR=f"127.0.0.1:{port}")
        test = ["cargo", "test", "--quiet", "--workspace", "--test", "e2e", "every_file", "--", "--nocapture"]
        done = subprocess.run(test, env=environment, cwd=tools.ROOT, capture_output=True, text=True, check=False)
    checked = re.search(r"\d+ steps on .* checked", done.stdout)
    if done.returncode or not checked:
        raise Failed(f"the facts differ:\n{done.stdout}{done.stderr}")
    print(f"memcached: {checked.group()}")


def run(options: argparse.Namespace, directory: str) -> None:
    install_clients()
    from harness.workloads.memcached_clients import kill_leaders, try_clients, try_load, try_sasl

    compare_facts()
    port = servers.free_port()
    node = servers.ringfort(directory, threads=2, extra=["--memcached-port", str(port)])
    try:
        node.start()
        await_port(port)
        try_clients("one node", port, options.seed)
        try_load("one node", port, 2 if options.short else 10, directory)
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
        try_clients("three nodes", ports[1], options.seed)
        try_load("three nodes", ports[2], 2 if options.short else 10, directory)
        kill_leaders(group, ports, 1 if options.short else 6)
        try_sasl(group.members[1].port, ports[1])
    finally:
        group.kill()
    print("memcached: all well")
