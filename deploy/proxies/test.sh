#!/usr/bin/env bash
# HAProxy and nginx in front of three real nodes, with the configurations of this directory: clients go on while nodes are killed and stopped.
#
#   deploy/proxies/test.sh [--short]
#
# Needs Python 3 with venv, and Debian's packages haproxy, nginx, libnginx-mod-stream and prometheus; root gets those that are missing.
# RINGFORT_BIN names another program. redis-py is installed under target/proxies.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/../../scripts/lib/common.sh"
PATH="$PATH:/usr/sbin:/sbin"
need_python
use_ringfort

missing=()
for package in haproxy nginx libnginx-mod-stream prometheus; do
    dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || missing+=("$package")
done
if [ ${#missing[@]} -gt 0 ]; then
    [ "$(id -u)" = 0 ] || die "needs Debian's packages ${missing[*]}"
    apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
fi

home="${CARGO_TARGET_DIR:-$ROOT/target}/proxies"
[ -x "$home/bin/pip" ] || python3 -m venv "$home" || die "python3 -m venv failed. On Debian: apt-get install python3-venv"
"$home/bin/pip" install --quiet --disable-pip-version-check redis==7.4.0 || die "pip could not install redis-py"

# The names in it belong to nobody here, which is a warning.
haproxy -c -q -f "$ROOT/deploy/proxies/haproxy.cfg" 2>/dev/null || die "HAProxy refuses haproxy.cfg"
exec env -u PYTHONPATH PYTHONDONTWRITEBYTECODE=1 "$home/bin/python" "$ROOT/deploy/proxies/failover.py" "$@"
