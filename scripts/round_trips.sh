#!/usr/bin/env bash
# Measures three nodes with a delay between them, through the plain port, and prints Markdown tables: the round trips per command and per
# pipeline at 20 ms, those of reads under 10 % writes, and the throughput of transactions that share a hot key at 2 ms.
#
#   scripts/round_trips.sh [--parts commands pipelines reads hot] [--seed N] [--no-check]        (--help lists all options)
#   scripts/round_trips.sh --short        checks all replies, and a few rows at 50 ms against generous limits
#
# Needs Python 3.11 and cargo. RINGFORT_BIN names another program. Exit code 1 after a wrong reply, or when a target is missed without --no-check.
set -euo pipefail
# shellcheck source=scripts/lib/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/round_trips.py" "$@"
