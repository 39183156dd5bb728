#!/usr/bin/env bash
# The long fuzz runs: the request parser against its oracle, the log and the snapshots on a failing disk, and generated
# Lua scripts under AddressSanitizer.
#
#   scripts/fuzz.sh [SECONDS] [SEED]       (600 seconds for each)
#
# Needs cargo. A failure prints the seed of its round and the command that repeats it.
set -euo pipefail
source "$(dirname "${BASH_SOURCE[0]}")/lib/common.sh"
need cargo "See https://rustup.rs"

seconds="${1:-600}"
seed="${2:-$((RANDOM * 32768 + RANDOM))}"
[[ "$seconds" =~ ^[0-9]+$ ]] || die "SECONDS must be a number, not '$seconds'"
[[ "$seed" =~ ^[0-9]+$ ]] || die "SEED must be a number, not '$seed'"
export RINGFORT_FUZZ_SECONDS="$seconds" RINGFORT_FUZZ_SEED="$seed"

run_test() {
    if [ "$1" != fuzz_lua ]; then
        cargo test --quiet --workspace --test "$1" -- --nocapture
        return
    fi
    # Stable Rust ships the sanitizer's runtime, but the flag is unstable. With a target, build scripts are not instrumented.
    RUSTC_BOOTSTRAP=1 RUSTFLAGS="-Zsanitizer=address" CFLAGS="-fsanitize=address" \
        cargo test --quiet --package lua-fuzz --target "$(rustc --print host-tuple)" -- --nocapture
}

cd "$ROOT"
failed=0
for test in fuzz_protocol fuzz_durability fuzz_lua; do
    echo "fuzz: $test for $seconds s, seed $seed"
    if run_test "$test"; then
        echo "ok $test"
    else
        echo "FAILED $test: seed $seed; again: scripts/fuzz.sh $seconds $seed"
        failed=$((failed + 1))
    fi
done
echo "fuzz: $((3 - failed)) passed, $failed failed"
[ "$failed" -eq 0 ]
