#!/usr/bin/env bash
# Uses the dashboard of real nodes in a real browser: what it shows, what it does, by keyboard, wide and narrow, light and dark. 50 nodes are made up.
#
#   scripts/dashboard.sh              also makes the images of docs/dashboard.md anew
#   scripts/dashboard.sh --short      the tests alone
#   scripts/dashboard.sh --images     the images alone
#   scripts/dashboard.sh --cost       measures the CPU share of sampling, and what ten browsers cost
#
# Needs Node.js 20 with npm, Chromium and cargo. RINGFORT_BIN names another program, CHROMIUM another browser, DASHBOARD_NODES how many nodes
# are measured (default 3). With DASHBOARD_PAGE=src/http/page the files there are shown, without building the program anew.
# DASHBOARD_TRACE names a cache trace to replay (one number per line), and DASHBOARD_SECONDS how long the load lasts.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need node "On Debian: apt-get install nodejs"
need npm "On Debian: apt-get install npm"
CHROMIUM="$(command -v "${CHROMIUM:-chromium}")" || die "needs Chromium. On Debian: apt-get install chromium"
export CHROMIUM
use_ringfort

[ -z "${DASHBOARD_PAGE:-}" ] || DASHBOARD_PAGE="$(realpath "$DASHBOARD_PAGE")"
[ -z "${DASHBOARD_TRACE:-}" ] || DASHBOARD_TRACE="$(realpath "$DASHBOARD_TRACE")"

HOME_OF_TESTS="${CARGO_TARGET_DIR:-$ROOT/target}/dashboard"
mkdir -p "$HOME_OF_TESTS"
cp "$ROOT"/scripts/dashboard/* "$HOME_OF_TESTS/"
rm -rf "$HOME_OF_TESTS/page"
cp -r "$ROOT/src/http/page" "$HOME_OF_TESTS/page"
cd "$HOME_OF_TESTS"
# Installed once, and again when another version is wanted.
if ! cmp --silent package-lock.json installed-lock.json; then
    npm ci --silent --no-audit --no-fund || die "npm could not install playwright-core, axe-core and typescript"
    cp package-lock.json installed-lock.json
fi
npx --no-install tsc --project .

export DASHBOARD_IMAGES="$ROOT/docs/images"
case "${1:-}" in
--short) node test.js --short ;;
--cost) node cost.js ;;
--images) node images.js ;;
"") node images.js && node test.js ;;
*) die "unknown option $1" ;;
esac
