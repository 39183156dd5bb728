#!/usr/bin/env bash
# The second tier of tests: those that `cargo test --workspace` leaves out because they are slow.
#
#   scripts/slow_tests.sh [PART...]      by default all parts
#
# unit         the unit tests that are marked `#[ignore = "slow"]`
# e2e          the end-to-end tests, against real nodes
# simulation   the scenarios, and 100 seeds with faults
#
# All use the checked build, which is optimized and keeps the assertions of a debug build. Needs cargo.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need cargo "See https://rustup.rs"
cd "$ROOT"

[ $# -gt 0 ] || set -- unit e2e simulation
for part in "$@"; do
    case "$part" in
    unit) checked cargo test --workspace --lib --tests -- --ignored ;;
    e2e | simulation) checked cargo test --workspace --test "$part" ;;
    *) die "there is no part '$part'; there are unit, e2e and simulation" ;;
    esac
done
