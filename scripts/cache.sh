#!/usr/bin/env bash
# `scripts/run cache` under its released name. Exits with 1 when a target is missed, unless --no-check is given.
exec "$(dirname "${BASH_SOURCE[0]}")/run" cache --check "$@"
