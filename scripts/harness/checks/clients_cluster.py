"""Plain and cluster clients follow three nodes through a kill, a pause, a stop and a resize.

redis-py, ioredis, node-redis, redis-rs (blocking and asynchronous) and valkey-glide run together, over RESP2 and RESP3. Each keeps its
connection object and must recover by itself, and no acknowledged write may be lost. Before that, redis-benchmark's default tests run on the
plain port of each node and on the cluster port. It takes two minutes.

Needs redis-benchmark, Python's venv, Node.js 20 with npm, cargo and the package registries.
"""

import os

from harness import standalone, tools

SCRIPT = "clients/three_nodes.py"


def main(_words: list[str]) -> None:
    sources, home, python, redis_rs = tools.install_clients(os.environ.get("REDIS_BENCHMARK", "redis-benchmark"))
    node_redis = tools.npm_install(tools.SCRIPTS / "clients/node-redis", "clients/node-redis")
    redis_py, glide = (f"{python} {sources}/three_nodes/{name}.py" for name in ("redis_py", "valkey_glide"))
    clients = {
        "redis-py RESP2": f"{redis_py} plain 2",
        "redis-py RESP3": f"{redis_py} plain 3",
        "RedisCluster RESP2": f"{redis_py} cluster 2",
        "RedisCluster RESP3": f"{redis_py} cluster 3",
        "ioredis": f"node {home}/ioredis/follow.mjs plain",
        "ioredis Cluster": f"node {home}/ioredis/follow.mjs cluster",
        "node-redis cluster": f"node {node_redis}/follow.mjs cluster",
        "redis-rs": f"{redis_rs} follow sync",
        "redis-rs async": f"{redis_rs} follow async",
        "redis-rs cluster": f"{redis_rs} follow cluster",
        "redis-rs cluster async": f"{redis_rs} follow cluster-async",
        "valkey-glide RESP2": f"{glide} plain 2",
        "valkey-glide RESP3": f"{glide} plain 3",
        "valkey-glide cluster RESP2": f"{glide} cluster 2",
        "valkey-glide cluster RESP3": f"{glide} cluster 3",
    }
    standalone.execute(SCRIPT, [f"{name}={command}" for name, command in clients.items()])
