#!/usr/bin/env bash
# Measures value compression on the HTML and JSON files of 2 to 50 KB below some directories: keys held in the same memory, CPU per GET, and CPU
# per SET of random bytes, each against a node without compression.
#
#   scripts/compression.sh [--requests N] [--files N] [--maxmemory-mb N] [--check] DIRECTORY...
#
# Needs Python 3. RINGFORT_BIN names another program. Nothing else should run meanwhile.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/compression.py" "$@"
