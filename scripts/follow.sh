#!/usr/bin/env bash
# Has `ringfort import redis://...` follow real servers under load while connections break and both sides are restarted, ends it by --cut-over, and compares
# everything that is in them: Redis 7 with one node, and Redis 8.8 with three, one of which is killed. A Redis Cluster of three masters, too.
#
#   scripts/follow.sh [--rate WRITES]        (also how far behind it is while redis-server takes so many writes a second)
#
# Needs redis-server 7.0 or newer, Python 3 and cargo, and fetches Redis 8.8 (lib/common.sh). RINGFORT_BIN names another program. Exit code 1 at a
# difference.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
need "${REDIS_SERVER:-redis-server}" "On Debian: apt-get install redis-server"
use_redis_8
use_ringfort
exec python3 "$ROOT/scripts/follow.py" "$@"
