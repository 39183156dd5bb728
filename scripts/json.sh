#!/usr/bin/env bash
# Checks and measures JSON documents.
#
#   scripts/json.sh --short             the JSON and Bloom filter calls of redis-py and node-redis, on three nodes
#   scripts/json.sh --bench [REQUESTS]  CPU for one field of a 1 MB and a 1 KB document, and memory against text
#
# Needs Python 3, and for --short venv, node and npm. The clients are installed under target/clients. RINGFORT_BIN names another
# program. Exit code 1 if a call fails, a field costs more than 2 times as much, or a document takes more than 1.5 times its text.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
case "${1:-}" in
--bench)
    use_ringfort
    exec python3 "$ROOT/scripts/json_documents.py" bench "${2:-200000}"
    ;;
--short)
    need npm "On Debian: apt-get install npm"
    use_ringfort
    home="${CARGO_TARGET_DIR:-$ROOT/target}/clients"
    mkdir -p "$home/node-redis"
    [ -x "$home/venv/bin/pip" ] || python3 -m venv "$home/venv" || die "python3 -m venv failed. On Debian: apt-get install python3-venv"
    "$home/venv/bin/pip" install --quiet --disable-pip-version-check redis==6.4.0 || die "pip could not install redis-py"
    cp "$ROOT/scripts/clients/node-redis/"* "$home/node-redis/"
    (cd "$home/node-redis" && npm ci --silent --no-audit --no-fund) || die "npm could not install node-redis"
    exec python3 "$ROOT/scripts/json_documents.py" clients "$home"
    ;;
*) die "give --short or --bench" ;;
esac
