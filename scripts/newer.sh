#!/usr/bin/env bash
# Sends the same random commands to Redis 8.8 and to ringfort, and compares replies and data: for what the redis-server of
# scripts/differential.sh does not know.
#
#   scripts/newer.sh [COMMANDS] [SEED]        (20,000 commands and a new seed by default)
#
# Needs Python 3, cargo and micromamba. The Redis comes from conda-forge and is kept in target/peers; REDIS8_SERVER names another one. RINGFORT_BIN names
# another program, NEWER_NODES says how many nodes make the cluster that stands in for it (default 1). Exit code 1 at a difference.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/newer.py" "$@"
