"""redisvl, langchain-redis, LangChain.js, LangGraph and redis-om, unchanged, on one node, three and five, and after a node was killed.

Needs Python's venv, Node.js 20 with npm, and the package registries. --short leaves out three nodes.
"""

import argparse
import subprocess
from pathlib import Path

from harness import tools
from harness.benchmarks.cache_work import SETTINGS
from harness.cluster import Cluster, balanced, process_of, running
from harness.errors import Failed

CLIENT_SECONDS_MAX = 300
LIBRARIES = ("redis==8.2.1", "redisvl==0.30.0", "langchain-redis==0.2.6", "langgraph-checkpoint-redis==0.5.2", "langgraph-checkpoint-conformance==0.0.2",
             "langgraph==1.3.6", "redis-om==1.2.0")
SOURCES = tools.SCRIPTS / "clients/search"


def run_all(clients: dict[str, list[str | Path]], port: int, where: str, *arguments: str) -> None:
    for name, words in clients.items():
        if subprocess.run([*words, str(port), *arguments], timeout=CLIENT_SECONDS_MAX, check=False).returncode:
            raise Failed(f"{name} failed {where}")
    print(f"search_clients: ok {where}")


def install() -> dict[str, list[str | Path]]:
    """The command of each client."""
    python: list[str | Path] = [tools.pip_install("clients/search-venv", *LIBRARIES) / "python", "-E", "-B", SOURCES / "test_libraries.py"]
    project = tools.npm_install(SOURCES, "clients/search")
    return {"Python": python, "redis-om for Node": ["node", project / "om.mjs"], "LangChain.js": ["node", project / "langchain.mjs"]}


def run(options: argparse.Namespace, directory: str) -> None:
    clients = install()
    for nodes in (1, 5) if options.short else (1, 3, 5):
        with running(balanced(directory, nodes, SETTINGS, "none") if nodes > 1 else Cluster.ringfort(directory, 1)) as cluster:
            run_all(clients, cluster.members[-1].port, f"on {nodes} nodes" if nodes > 1 else "on one node")
            if nodes > 1:
                python = {"Python": clients["Python"]}
                run_all(python, cluster.members[-1].port, f"on {nodes} nodes through a kill", str(process_of(cluster.members[0]).pid))
