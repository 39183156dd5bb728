#!/usr/bin/env bash
# Has real servers write their files, imports these into one node and into three, and compares everything that is in them.
#
#   scripts/import.sh [--keys NUMBER]        (also a dump with so many keys, and how long it takes beside redis-server)
#
# Needs redis-server 7.0 or newer, Python 3 and cargo. Redis 8.8 and Valkey 9.1 come from conda-forge, by micromamba, and are kept in target/peers.
# REDIS8_SERVER and VALKEY_SERVER name other programs. What cannot be had is left out, and said. RINGFORT_BIN names another ringfort. Exit code 1 at a
# difference.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
need "${REDIS_SERVER:-redis-server}" "On Debian: apt-get install redis-server"
use_ringfort
exec python3 "$ROOT/scripts/import.py" "$@"
