#!/usr/bin/env bash
# Has real Redis servers follow one node and a cluster of three as their replicas, under random load, while connections break and nodes are killed, and compares
# everything that is in them: Redis 8.8 and Redis 7. `redis-cli --rdb`, `ringfort import` and a small reader of the stream follow, too.
#
#   scripts/replica.sh [--short] [--seed NUMBER]        (--short: one pass of each, below a minute)
#
# Needs redis-server 7.0 or newer, redis-cli, Python 3 and cargo, and fetches Redis 8.8 (lib/common.sh). RINGFORT_BIN names another program. Exit code 1 at
# a difference.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
need "${REDIS_SERVER:-redis-server}" "On Debian: apt-get install redis-server"
need redis-cli "On Debian: apt-get install redis-tools"
use_redis_8
use_ringfort
exec python3 "$ROOT/scripts/replica.py" "$@"
