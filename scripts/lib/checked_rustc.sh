#!/usr/bin/env bash
# Cargo's RUSTC_WORKSPACE_WRAPPER for the checked build: the release profile, with the assertions and overflow checks of a debug build in
# this workspace's crates. All other crates are built as for a release.
#
#   checked_rustc.sh RUSTC ARGUMENT...
#
# Four fifths of an optimized build is spent in LLVM, so only the code in which tests spend their time is optimized. Cargo's profiles cannot
# express that, because they give a crate and its tests the same level.
set -euo pipefail

crate="${CARGO_CRATE_NAME:-}"
[[ " $* " == *" --test "* || " $* " == *" --cfg test "* ]] && crate="tests of $crate"

level=()
case "$crate" in
"tests of simulation") ;;
# They search for layouts.
"tests of ringfort_controller") level=(-C opt-level=1) ;;
"tests of "*) level=(-C opt-level=0) ;;
ringfort_backup | ringfort_http | ringfort_import | ringfort_psync) level=(-C opt-level=0) ;;
# This level compiles in about half the time of level 2.
ringfort_commands | ringfort_daemon | ringfort_search | ringfort_server | ringfort_settings) level=(-C opt-level=z) ;;
esac

# Below level 2, a crate calls the copies of generic functions that its dependencies have made, and some of those are not optimized at all.
# Each step of an iterator is then a call. The flag against that is unstable; the release build shows that the code needs no unstable feature.
if [[ -n "$crate" && " $* ${level[*]} " =~ \ opt-level=[1sz]\  && "${level[*]}" != *=0 ]]; then
    export RUSTC_BOOTSTRAP="$CARGO_CRATE_NAME"
    level+=(-Z share-generics=no)
fi

exec "$@" -C debug-assertions=on -C overflow-checks=on "${level[@]}"
