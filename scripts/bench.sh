#!/usr/bin/env bash
# Compares ringfort with redis-server on this machine and prints the table that docs/benchmarks.md quotes.
#
#   scripts/bench.sh [--quick] [--rows p1,p16,p64,always,cache,memory,restart,tls1,tls16,rules,tests,eval,multi,full,unix] [--rounds N] [--threads N] [--no-check]
#   scripts/bench.sh --cluster [--rows c1,c16,c64,cget,cmset,cpublish] ...     three nodes against a redis with two replicas
#   scripts/bench.sh --cluster --rows plain                                    only the plain port, against Redis 8.8 (REDIS8_SERVER): five minutes
#   scripts/bench.sh --peers [--rounds N]                                      beside Redis 8 and kevy as well
#
# Needs redis-server and redis-benchmark (Debian: redis-server, redis-tools; for tls1 and tls16 built with TLS, as these are), Python 3 and cargo.
# RINGFORT_BIN, REDIS_SERVER and REDIS_BENCHMARK name other programs; RINGFORT_WORK_DIR is where the
# servers keep their data (default: target/scripts; both on the same disk). Nothing else should run
# meanwhile. Exit code 1 when a row is above its limit, unless --no-check.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
need_redis
use_ringfort
exec python3 "$ROOT/scripts/bench.py" "$@"
