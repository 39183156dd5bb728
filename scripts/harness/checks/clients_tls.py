"""Five clients set and get through TLS on three nodes, with client certificates.

The clients are redis-cli, redis-py, ioredis, redis-rs and valkey-glide, each also in its cluster-aware form. Needs what `scripts/run clients` needs.
"""

import argparse
import os
import subprocess
from functools import partial

from harness import secured, tools
from harness.cluster import Cluster, running
from harness.errors import Failed
from harness.waiting import wait_until

SECONDS_MAX = 180
# Until every node has told the cluster its port for TLS, and the others know.
KNOWN_SECONDS_MAX = 30.0


def knows_tls_ports(certs: str, cluster_ports: list[int]) -> bool:
    """Clients are sent to the TLS ports only once every node knows them all."""
    for port in cluster_ports:
        command = [os.environ.get("REDIS_CLI", "redis-cli"), "-p", str(port), *secured.client_flags(certs), "CLUSTER", "SLOTS"]
        if not set(map(str, cluster_ports)) <= set(subprocess.run(command, capture_output=True, text=True, check=False).stdout.split()):
            return False
    return True


def install_clients() -> dict[str, str]:
    """Returns the shell command of each client."""
    sources, home, python, redis_rs = tools.install_clients(os.environ.get("REDIS_CLI", "redis-cli"))
    return {
        "redis-cli": f"{sources}/tls_redis_cli.sh",
        "redis-cli -c": f"{sources}/tls_redis_cli.sh -c",
        "redis-py": f"{python} {sources}/tls_python.py redis-py plain",
        "RedisCluster": f"{python} {sources}/tls_python.py redis-py cluster",
        "RedisCluster at replicas": f"{python} {sources}/tls_python.py redis-py replicas",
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
    group = Cluster.ringfort(directory, flags=secured.file_flags(certs, "server"))
    ports, cluster_ports = group.add_port("--tls-port"), group.add_port("--tls-cluster-port")
    cluster_ports += group.add_port("--tls-cluster-replica-port")
    failed = []
    with running(group):
        wait_until("the nodes know each other's TLS ports", partial(knows_tls_ports, certs, cluster_ports), KNOWN_SECONDS_MAX, pause_seconds=0.2)
        environment = {**os.environ, "PORT": str(ports[0]), "CLUSTER_PORT": str(cluster_ports[0]), "CERTS": certs}
        for name, command in clients.items():
            done = subprocess.run(command, shell=True, env=environment, stdin=subprocess.DEVNULL,
                                  capture_output=True, text=True, timeout=SECONDS_MAX, check=False)
            print(f"clients_tls: {name} {'works' if done.returncode == 0 else 'failed'}", flush=True)
            if done.returncode != 0:
                failed.append(name)
                print(done.stdout + done.stderr, flush=True)
    if failed:
        raise Failed(", ".join(failed))
