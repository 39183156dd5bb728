#!/usr/bin/env bash
# Shows that shards split online and that the cluster then balances. Prints each figure beside its target.
#
#   scripts/splits.sh [PART...] [--seed N] [--short] [--report-only]      (--help shows all)
#
#   grow     3 nodes and 4 shards grow to 12 nodes under load from plain and cluster clients, with kills
#   large    a shard of 1 GiB on three nodes is split under load: errors, longest wait, peak memory
#   tags     hash tags with Zipf-distributed sizes on five nodes: the fullest node against the mean
#
# Needs Python 3 and cargo; `large` needs 5 GB of memory and 10 GB of disk. RINGFORT_BIN names another program, ELASTIC_LOAD another load.
# Exits with 1 if a target is missed. With --report-only or --short, only lasting errors, lost writes and bad histories count.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
use_elastic_load
exec python3 "$ROOT/scripts/splits.py" "$@"
