"""redis-py through Sentinel, with one retry unless DEFAULT_OPTIONS is set: writes to the master, or reads from a replica."""

import os
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

options = {"password": os.environ.get("PASSWORD"), "socket_timeout": float(os.environ["TIMEOUT_SECONDS"])}
addresses = [(host, int(port)) for host, port in (address.split(":") for address in os.environ["SENTINELS"].split(","))]
no_retry, one_retry = ({} if os.environ.get("DEFAULT_OPTIONS") else {"retry": Retry(NoBackoff(), retries)} for retries in (0, 1))
sentinel = redis.Sentinel(addresses, min_other_sentinels=2, sentinel_kwargs={**options, **no_retry}, **options)
is_master = sys.argv[1] == "master"
client = (sentinel.master_for if is_master else sentinel.slave_for)("mymaster", **one_retry)
while True:
    try:
        (client.incr if is_master else client.get)("redis-py")
        print(time.time(), "ok", flush=True)
    except redis.RedisError as error:
        print(time.time(), repr(error), flush=True)
    time.sleep(0.02)
