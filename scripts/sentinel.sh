#!/usr/bin/env bash
# Sentinel clients on three nodes: redis-py, ioredis, redis-rb and Celery keep working while the master is stopped, killed and paused.
# Prints each client's longest gap and its failed commands for every event.
#
#   scripts/sentinel.sh [ROUNDS]    fails if a client library waits more than 2 s, or a command with one retry fails at an orderly stop
#   scripts/sentinel.sh --short     one stop and one kill with generous timeouts; checks no gap
#
# Needs Python 3 with venv, Node.js with npm, Ruby with redis-rb, and the package registries. RINGFORT_BIN names another program.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
source "$ROOT/scripts/lib/programs.sh"
need_python
need npm "On Debian: apt-get install npm"
ruby -e 'require "redis"' 2>/dev/null || die "needs redis-rb. On Debian: apt-get install ruby-redis"
use_ringfort
install_python_programs

# The ioredis of scripts/clients.sh, in a directory of its own: that script reinstalls its copy on every run.
export NODE_CLIENTS="${CARGO_TARGET_DIR:-$ROOT/target}/sentinel"
mkdir -p "$NODE_CLIENTS"
if ! cmp -s "$ROOT/scripts/clients/ioredis/package-lock.json" "$NODE_CLIENTS/installed-lock.json"; then
    cp "$ROOT/scripts/clients/ioredis/"package*.json "$NODE_CLIENTS/"
    (cd "$NODE_CLIENTS" && npm ci --silent --no-audit --no-fund) || die "npm could not install ioredis"
    cp "$NODE_CLIENTS/package-lock.json" "$NODE_CLIENTS/installed-lock.json"
fi
cp "$ROOT/scripts/sentinel/ioredis.mjs" "$NODE_CLIENTS/"
exec python3 "$ROOT/scripts/sentinel/failovers.py" "$@"
