"""redis-py through Sentinel, with one retry: writes to the master, or reads from a replica."""

import os
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

options = {"password": os.environ["PASSWORD"], "socket_timeout": float(os.environ["TIMEOUT_SECONDS"])}
addresses = [("127.0.0.1", int(port)) for port in os.environ["SENTINEL_PORTS"].split(",")]
sentinel = redis.Sentinel(addresses, min_other_sentinels=2, sentinel_kwargs={**options, "retry": Retry(NoBackoff(), 0)}, **options)
is_master = sys.argv[1] == "master"
client = (sentinel.master_for if is_master else sentinel.slave_for)("mymaster", retry=Retry(NoBackoff(), 1))
while True:
    try:
        (client.incr if is_master else client.get)("redis-py")
        print(time.time(), "ok", flush=True)
    except redis.RedisError as error:
        print(time.time(), repr(error), flush=True)
    time.sleep(0.02)
