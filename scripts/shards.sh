#!/usr/bin/env bash
# Measures what many shards cost on three nodes: CPU time and traffic of an idle node, and CPU time
# per SET against the default 64 shards.
#
#   scripts/shards.sh [--shards 1024] [--seconds 10] [--no-check]
#
# Needs redis-benchmark, ss (iproute2), Python 3 and cargo. RINGFORT_BIN and REDIS_BENCHMARK name other
# programs. Exit code 1 when a row is above its limit, unless --no-check.
set -euo pipefail
# shellcheck source=scripts/lib/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/shards.py" "$@"
