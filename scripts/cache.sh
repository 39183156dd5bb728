#!/usr/bin/env bash
# Measures ringfort as a cache, checks each result against its target, and prints Markdown tables.
#
#   scripts/cache.sh TRACE...                    every part; a trace has one key per line, plain or .xz
#   scripts/cache.sh --parts cluster,peers --policy allkeys-lru --memory 64mb TRACE...        (--help lists all options)
#   scripts/cache.sh --short [--seed N]          cluster, down and failover on a generated trace, in under a minute
#
# Parts:
#   cluster    miss ratio of three nodes, and of three with one down, against one node
#   peers      miss ratio of one node against Redis and Valkey with the same policy
#   large      the same with 1 GB, for allkeys-lru and allkeys-lfu
#   policy     allkeys-s3fifo against the best of Redis LRU, Redis LFU and memcached
#   down       keys kept while a node is down and writes continue
#   failover   hot keys kept after a failover
#   resident   resident memory, and its peak, when value sizes change
#   cpu        CPU time per SET into a full cache; nothing else should run meanwhile
#
# Needs Python 3 and cargo. peers, large, policy and cpu need Redis 8.8, which comes from conda-forge through micromamba, as does
# Valkey 9.1. policy needs memcached, cpu needs redis-benchmark (Debian: memcached, redis-tools). RINGFORT_BIN, REDIS8_SERVER,
# VALKEY_SERVER, MEMCACHED and REDIS_BENCHMARK name other programs. Exit code 1 when a target is missed, unless --no-check.
set -euo pipefail
# shellcheck source=scripts/lib/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/cache.py" "$@"
