"""Common operations work with redis-cli, redis-py, ioredis and redis-rs, on the plain port and in cluster mode, and with Jedis' habits.

The programs are in scripts/clients. Pinned versions of the libraries are installed in target/clients.

Needs redis-cli, Python's venv, Node.js 20 with npm, cargo and the package registries.
"""

import os

from harness import standalone, tools

SCRIPT = "clients/clients.py"


def main(_words: list[str]) -> None:
    sources, home, python, redis_rs = tools.install_clients(os.environ.get("REDIS_CLI", "redis-cli"))
    clients = {
        "redis-cli": f"{sources}/redis_cli.sh",
        "redis-cli-cluster": f"{sources}/redis_cli_cluster.sh",
        "redis-py": f"{python} {sources}/redis_py.py",
        "redis-py-cluster": f"{python} {sources}/redis_py_cluster.py",
        "ioredis": f"node {home}/ioredis/main.mjs",
        "ioredis-cluster": f"node {home}/ioredis/cluster.mjs",
        "redis-rs": redis_rs,
        "redis-rs-cluster": f"{redis_rs} cluster",
        "jedis-habits": f"PYTHONPATH={tools.SCRIPTS}/lib python3 {sources}/jedis_habits.py",
    }
    standalone.execute(SCRIPT, [f"{name}={command}" for name, command in clients.items()])
