#!/usr/bin/env bash
# Fills Bloom filters on three nodes, and prints their false positives and their size against the optimum.
#
#   scripts/bloom.sh [--no-check]
#
# Needs Python 3 and cargo. RINGFORT_BIN names another program. Exit code 1 when a filter exceeds its error rate or
# 1.2 times the optimal size, unless --no-check.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/bloom.py" "$@"
