#!/usr/bin/env bash
# Checks that commands which Redis documents as O(1) or O(log N) do not cost more on large values: alone, in MULTI and in a script, each with a
# write to another shard. Compares the servers' CPU time on values of 10 and of 1,000,000 elements, on one node and on three.
# The target is a ratio of at most 2, or Redis' own ratio. Prints the rows above 2 as a Markdown table.
#
#   scripts/complexity.sh [--elements N] [--nodes 1 3] [--only PATTERN] [--all] [--no-check]        (--help lists all options)
#   scripts/complexity.sh --short        smaller values, shorter runs and a generous ratio, without Redis
#
# Needs Python 3.11 and cargo. Redis 8.8 comes from conda-forge through micromamba, if a row is above 2. RINGFORT_BIN and REDIS8_SERVER name
# other programs. Exit code 1 when the run breaks off or, without --no-check, when a row misses its target or fails.
set -euo pipefail
# shellcheck source=scripts/lib/common.sh
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
exec python3 "$ROOT/scripts/complexity.py" "$@"
