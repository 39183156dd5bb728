"""Sets and gets through TLS: `tls_python.py redis-py|valkey-glide plain|cluster|replicas`, with PORT, CLUSTER_PORT and CERTS from the environment."""

from __future__ import annotations

import asyncio
import os
import sys

KEYS = 200
# A busy machine is no failure.
PATIENCE_MS = 30_000
# More than TLS puts into one record, and than a socket takes at once.
LONG = "v" * 3_000_000


def file(name: str) -> str:
    return os.path.join(os.environ["CERTS"], name)


def contents(name: str) -> bytes:
    with open(file(name), "rb") as opened:
        return opened.read()


def redis_py(is_cluster: bool) -> None:
    import redis

    port = int(os.environ["CLUSTER_PORT" if is_cluster else "PORT"])
    make = redis.RedisCluster if is_cluster else redis.Redis
    client = make(host="127.0.0.1", port=port, decode_responses=True, ssl=True, ssl_ca_certs=file("ca.crt"),
                  ssl_certfile=file("client.crt"), ssl_keyfile=file("client.key"))
    for number in range(KEYS):
        client.set(f"py:{number}", number)
    assert all(client.get(f"py:{number}") == str(number) for number in range(KEYS))
    client.set("py:long", LONG)
    assert client.get("py:long") == LONG


def redis_py_at_replicas() -> None:
    import redis
    from redis.cluster import LoadBalancingStrategy

    client = redis.RedisCluster(host="127.0.0.1", port=int(os.environ["CLUSTER_PORT"]), decode_responses=True, ssl=True, ssl_ca_certs=file("ca.crt"),
                                ssl_certfile=file("client.crt"), ssl_keyfile=file("client.key"),
                                load_balancing_strategy=LoadBalancingStrategy.ROUND_ROBIN_REPLICAS)
    assert len(client.get_replicas()) == len(client.get_primaries()) == 3
    for number in range(KEYS):
        client.set(f"replica:{number}", number)
        assert client.get(f"replica:{number}") == str(number)
    for node in client.get_replicas():
        connections = client.get_redis_connection(node).client_list()
        assert any(it["laddr"].endswith(f":{node.port}") and int(it["tot-cmds"]) > KEYS // 10 for it in connections), connections


async def valkey_glide(is_cluster: bool) -> None:
    import glide

    port = int(os.environ["CLUSTER_PORT" if is_cluster else "PORT"])
    tls = glide.TlsAdvancedConfiguration(root_pem_cacerts=contents("ca.crt"), client_cert_pem=contents("client.crt"),
                                         client_key_pem=contents("client.key"))
    addresses = [glide.NodeAddress("127.0.0.1", port)]
    if is_cluster:
        client = await glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration(
            addresses, use_tls=True, request_timeout=PATIENCE_MS, advanced_config=glide.AdvancedGlideClusterClientConfiguration(tls_config=tls)))
    else:
        client = await glide.GlideClient.create(glide.GlideClientConfiguration(
            addresses, use_tls=True, request_timeout=PATIENCE_MS, advanced_config=glide.AdvancedGlideClientConfiguration(tls_config=tls)))
    for number in range(KEYS):
        await client.set(f"glide:{number}", str(number))
    for number in range(KEYS):
        assert await client.get(f"glide:{number}") == str(number).encode()
    await client.close()


if __name__ == "__main__":
    library, form = sys.argv[1:]
    if form == "replicas":
        redis_py_at_replicas()
    elif library == "redis-py":
        redis_py(form == "cluster")
    else:
        asyncio.run(valkey_glide(form == "cluster"))
