"""Five clients set and get through TLS on three nodes, with client certificates.

The clients are redis-cli, redis-py, ioredis, redis-rs and valkey-glide, each also in its cluster-aware form. Needs what scripts/clients.sh needs.
"""

import argparse
import os
import subprocess
import time

import groups

import server as servers
from harness import secured, tools
from harness.errors import Failed

SECONDS_MAX = 180
# Until every node has told the cluster its port for TLS, and the others know.
KNOWN_SECONDS_MAX = 30.0


def with_tls(group: groups.Group, certs: str) -> list[tuple[int, int]]:
    """Gives each node its ports for TLS: for plain clients, and for cluster-aware ones."""
    ports = [(servers.free_port(), servers.free_port()) for _ in group.members]
    for member, (plain, cluster) in zip(group.members, ports, strict=True):
        member.arguments += [*secured.server_flags(certs, plain), "--tls-cluster-port", str(cluster)]
    return ports


def wait_until_known(certs: str, ports: list[tuple[int, int]]) -> None:
    """Clients are sent to the ports for TLS as soon as all nodes know them."""
    wanted = {str(cluster) for _, cluster in ports}
    deadline = time.monotonic() + KNOWN_SECONDS_MAX
    for _, port in ports:
        command = [os.environ.get("REDIS_CLI", "redis-cli"), "-p", str(port), *secured.client_flags(certs), "CLUSTER", "SLOTS"]
        while not wanted <= set(subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()):
            if time.monotonic() > deadline:
                raise servers.StartError("the nodes do not know each other's ports for TLS")
            time.sleep(0.2)


def install_clients() -> dict[str, str]:
    """Returns the shell command of each client."""
    variables = ("CLIENTS", "CLIENTS_HOME", "PYTHON_OF_CLIENTS", "REDIS_RS")
    sources, home, python, redis_rs = tools.from_shell("clients.sh", 'prepare_clients "${REDIS_CLI:-redis-cli}"', *variables)
    return {
        "redis-cli": f"{sources}/tls_redis_cli.sh",
        "redis-cli -c": f"{sources}/tls_redis_cli.sh -c",
        "redis-py": f"{python} {sources}/tls_python.py redis-py plain",
        "RedisCluster": f"{python} {sources}/tls_python.py redis-py cluster",
        "valkey-glide": f"{python} {sources}/tls_python.py valkey-glide plain",
        "valkey-glide cluster": f"{python} {sources}/tls_python.py valkey-glide cluster",
        "ioredis": f"node {home}/ioredis/tls.mjs plain",
        "ioredis Cluster": f"node {home}/ioredis/tls.mjs cluster",
        "redis-rs": f"{redis_rs} tls plain",
        "redis-rs cluster": f"{redis_rs} tls cluster",
    }


def run(_options: argparse.Namespace, directory: str) -> None:
    clients = install_clients()
    certs = secured.make_certificates(directory)
    group = groups.ringfort_cluster(directory)
    ports = with_tls(group, certs)
    failed = []
    try:
        group.start()
        wait_until_known(certs, ports)
        environment = {**os.environ, "PORT": str(ports[0][0]), "CLUSTER_PORT": str(ports[0][1]), "CERTS": certs}
        for name, command in clients.items():
            done = subprocess.run(command, shell=True, env=environment, stdin=subprocess.DEVNULL,
                                  capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
            print(f"clients_tls: {name} {'works' if done.returncode == 0 else 'failed'}", flush=True)
            if done.returncode != 0:
                failed.append(name)
                print(done.stdout + done.stderr, flush=True)
    finally:
        group.kill()
    if failed:
        raise Failed(", ".join(failed))
