#!/usr/bin/env bash
# Compares how long clients wait at a quarter and at half of the load that redis-server can carry, one command at a time, half of them writes. Both write a log.
#
#   scripts/latency.sh [ROUNDS]     (5)
#
# Needs Python 3, redis-server and cargo. RINGFORT_BIN and REDIS_SERVER name other programs. Nothing else should run meanwhile.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
need_redis
use_ringfort
need cargo "See https://rustup.rs"
(cd "$ROOT" && cargo build --release --quiet -p timed-load --examples) || die "the build of the load failed"
export TIMED_LOAD="${CARGO_TARGET_DIR:-$ROOT/target}/release/examples/timed-load"
exec python3 "$ROOT/scripts/latency.py" "$@"
