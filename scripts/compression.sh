#!/usr/bin/env bash
# `scripts/run compression` under its released name.
exec "$(dirname "${BASH_SOURCE[0]}")/run" compression "$@"
