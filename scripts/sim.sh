#!/usr/bin/env bash
# The deterministic simulation: many seeds on all cores, or the deliberate bugs that it must find.
#
#   scripts/sim.sh SEEDS [FIRST]     runs SEEDS seeds from FIRST (default 1); a single seed logs all events
#   scripts/sim.sh --single-failures SEEDS [FIRST]
#                                    one machine fails at a time, and clients of the others must get no error
#   scripts/sim.sh --bugs [--record] plants the deliberate bugs; each must be found within 1,000 seeds. The seed that last found
#                                    a bug is tried first, and --record stores these seeds
#
# Prints seeds per second, faults by kind, and every failure with the command that repeats it. Needs cargo.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need cargo "See https://rustup.rs"

[ $# -ge 1 ] || die "usage: scripts/sim.sh [--single-failures] SEEDS [FIRST] | --bugs [--record]"
cd "$ROOT"
run() {
    checked cargo test --quiet --workspace --test simulation "$1" -- --exact --nocapture --include-ignored
}
if [ "$1" = --bugs ]; then
    [ "${2:-}" != --record ] || export RINGFORT_SIM_RECORD=1
    run each_deliberate_bug_is_found
    exit
fi
test=no_seed_loses_an_acknowledged_write_or_shows_a_stale_one
if [ "$1" = --single-failures ]; then
    test=the_clients_of_other_machines_get_no_error_when_one_fails
    shift
fi
[[ "${1:-}" =~ ^[1-9][0-9]*$ ]] || die "SEEDS must be a number, not '${1:-}'"
[[ "${2:-1}" =~ ^[0-9]+$ ]] || die "FIRST must be a number, not '$2'"
export RINGFORT_SIM_SEEDS="$1" RINGFORT_SIM_FIRST="${2:-1}"
run "$test"
