#!/usr/bin/env bash
# Sends the same random commands to Redis 8.8 and to ringfort and compares the replies.
#
#   scripts/differential.sh [COMMANDS] [SEED]        (200,000 commands and a new seed by default)
#
# Needs Python 3, cargo and micromamba. The Redis comes from conda-forge and is kept in
# target/peers, unless REDIS8_SERVER names one. RINGFORT_BIN names another program; DIFFERENTIAL_THREADS is
# ringfort's --threads (default 2), DIFFERENTIAL_NODES how many nodes make the cluster that stands in for it
# (default 1: none), SHARE_GROUPS its --share-groups (default yes), DIFFERENTIAL_PIPELINE how many commands are sent at once at most (default 150).
# tests/differential/README.md lists the differences that are meant. Exit code 1 and a short stream to repeat
# it at any other difference.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need cargo "See https://rustup.rs"
use_redis_8
use_ringfort
options=(--commands "${1:-200000}" --threads "${DIFFERENTIAL_THREADS:-2}")
options+=(--nodes "${DIFFERENTIAL_NODES:-1}")
options+=(--pipeline "${DIFFERENTIAL_PIPELINE:-150}")
if [ -n "${2:-}" ]; then
    options+=(--seed "$2")
fi
cd "$ROOT"
exec cargo test --quiet --workspace --test differential -- "${options[@]}"
