#!/usr/bin/env bash
# Backs up one node and three while money is moved between keys of all shards, restores what comes of it with a real Redis 8.8, and counts: nothing may
# be missing or be there twice. The same for moments that lie between backups, and with a node that is killed meanwhile.
#
#   scripts/backup.sh [SECONDS]        (3 by default: how long money moves before each backup)
#   scripts/backup.sh --s3             a backup in an object store that speaks S3 (SeaweedFS, by micromamba), and back
#   scripts/backup.sh --azure          the same in Azure's blob storage (azurite, which plays it; needs npm)
#   scripts/backup.sh --google         the same in Google's Cloud Storage (gcp-storage-emulator)
#   scripts/backup.sh --load           what backups cost clients, at half of what the node can do: their p99, and its memory
#   scripts/backup.sh --log            what a node's CPU does more for a flood of writes when it keeps every change (backup-log); needs redis-benchmark
#   scripts/backup.sh --restore        how long it takes to restore 1 GiB, beside a restart with as much
#   scripts/backup.sh --transfer       throughput of backup, verify and restore with an S3 mock that takes 25 ms per request; see --transfer --help
#
# Needs Python 3 and cargo, and fetches Redis 8.8 (lib/common.sh). RINGFORT_BIN names another program.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need_python
use_ringfort
if [ "${1:-}" = --load ]; then
    use_elastic_load
    exec python3 "$ROOT/scripts/backup_load.py"
elif [ "${1:-}" = --log ]; then
    need "${REDIS_BENCHMARK:-redis-benchmark}" "On Debian: apt-get install redis-tools"
    exec python3 "$ROOT/scripts/backup_log.py"
elif [ "${1:-}" = --restore ]; then
    use_elastic_load
    exec python3 "$ROOT/scripts/backup_restore.py"
elif [ "${1:-}" = --transfer ]; then
    exec python3 "$ROOT/scripts/backup_transfer.py" "${@:2}"
elif [ "${1:-}" = --s3 ]; then
    SEAWEEDFS="${SEAWEEDFS:-$(python3 -c 'import peers; print(peers.from_conda_forge("seaweedfs", "weed", "4.18", "SEAWEEDFS") or "")')}"
    [ -n "$SEAWEEDFS" ] || die "SeaweedFS cannot be had here: install micromamba, or name its program, weed, in SEAWEEDFS"
    export SEAWEEDFS
elif [ "${1:-}" = --google ]; then
    venv="${CARGO_TARGET_DIR:-$ROOT/target}/peers/google"
    GOOGLE_EMULATOR="$venv/bin/gcp-storage-emulator"
    [ -x "$GOOGLE_EMULATOR" ] || { python3 -m venv "$venv" && "$venv/bin/pip" install --quiet "gcp-storage-emulator==2026.7.19"; }
    export GOOGLE_EMULATOR
elif [ "${1:-}" = --azure ]; then
    need npm "On Debian: apt-get install npm"
    place="${CARGO_TARGET_DIR:-$ROOT/target}/peers/azurite"
    AZURITE_BLOB="$place/node_modules/.bin/azurite-blob"
    [ -x "$AZURITE_BLOB" ] || npm install --silent --prefix "$place" azurite@3 || die "azurite cannot be had here"
    export AZURITE_BLOB
else
    use_redis_8
fi
exec python3 "$ROOT/scripts/backup.py" "$@"
