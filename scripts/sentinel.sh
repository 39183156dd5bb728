#!/usr/bin/env bash
# `scripts/run sentinel` under its released name. Exits with 1 when a target is missed.
#
#   scripts/sentinel.sh [--short] [ROUNDS]
flags=() previous=
for word in "$@"; do
    [[ "$word" != [0-9]* || "$previous" == --rounds || "$previous" == --seed ]] || flags+=(--rounds)
    flags+=("$word")
    previous="$word"
done
exec "$(dirname "${BASH_SOURCE[0]}")/run" sentinel --check "${flags[@]}"
