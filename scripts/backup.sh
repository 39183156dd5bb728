#!/usr/bin/env bash
# `scripts/run backup` and the backup benchmarks under their released name. Exits with 1 when a target is missed.
#
#   scripts/backup.sh [SECONDS | --s3 | --azure | --google | --load | --log | --restore | --transfer [FLAG...]]
run="$(dirname "${BASH_SOURCE[0]}")/run"
case "${1:-}" in
--s3 | --azure | --google) exec "$run" backup --store "${1#--}" "${@:2}" ;;
--load | --log | --restore | --transfer) exec "$run" "backup_${1#--}" --check "${@:2}" ;;
[0-9.]*) exec "$run" backup --seconds "$@" ;;
*) exec "$run" backup "$@" ;;
esac
