"""The JSON and Bloom filter calls of redis-py and node-redis, on three nodes.

Needs Python's venv, Node.js 20 with npm, and the package registries.
"""

import argparse
import subprocess
from pathlib import Path

from harness import tools
from harness.cluster import Cluster, running
from harness.errors import Failed

CLIENT_SECONDS_MAX = 120


def run(_options: argparse.Namespace, directory: str) -> None:
    clients: dict[str, list[str | Path]] = {
        "redis-py": [tools.pip_install("clients/venv", "redis==6.4.0") / "python", "-E", tools.SCRIPTS / "clients/json_python.py"],
        "node-redis": ["node", tools.npm_install(tools.SCRIPTS / "clients/node-redis", "clients/node-redis") / "json.mjs"],
    }
    failed = []
    with running(Cluster.ringfort(directory, 3)) as group:
        for member, (name, words) in zip(group.members, clients.items(), strict=False):
            code = subprocess.run([*words, str(member.port)], timeout=CLIENT_SECONDS_MAX, check=False).returncode
            print(f"{name}: {'FAILED' if code else 'ok'}")
            if code:
                failed.append(name)
    if failed:
        raise Failed(", ".join(failed))
