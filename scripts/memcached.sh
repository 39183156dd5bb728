#!/usr/bin/env bash
# The port for memcached's clients, seen from outside: the facts of tests/e2e/memcached hold for a real memcached as well, its clients and its load work on one
# node and on three, and what was acknowledged is there after leaders were killed.
#
#   scripts/memcached.sh [--short]        (at most a minute)
#   scripts/memcached.sh --bench          CPU time of gets and sets, beside memcached
#
# Needs memcached, libmemcached-tools, libsasl2-modules, ruby-dalli, ruby-activesupport, php-cli and php-memcached,
# Python 3 with venv, PyPI and cargo. The clients are installed under target/memcached, in versions that are written
# down. RINGFORT_BIN names another program. Exit code 1 when anything was wrong.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
need memcached "On Debian: apt-get install memcached"
need memcaslap "On Debian: apt-get install libmemcached-tools"
need ruby "On Debian: apt-get install ruby-dalli ruby-activesupport"
need php "On Debian: apt-get install php-cli php-memcached libsasl2-modules"
use_ringfort

home="${CARGO_TARGET_DIR:-$ROOT/target}/memcached"
[ -x "$home/bin/pip" ] || python3 -m venv "$home" || die "python3 -m venv failed. On Debian: apt-get install python3-venv"
"$home/bin/pip" install --quiet --disable-pip-version-check --requirement "$ROOT/scripts/memcached/requirements.txt" ||
    die "pip could not install the clients"
if [ "${1:-}" = --bench ] && [ -z "${MEMCACHED_LOAD:-}" ]; then
    (cd "$ROOT" && cargo build --release --quiet -p elastic-load --examples) || die "the build of the load failed"
    export MEMCACHED_LOAD="${CARGO_TARGET_DIR:-$ROOT/target}/release/examples/memcached-load"
fi
exec "$home/bin/python" "$ROOT/scripts/memcached.py" "$@"
