# What the scripts share: where the program is, and what must be installed. Sourced, never run.
#
# RINGFORT_BIN names a built program; without it a release build is made (or brought up to date).

# The repository, wherever the script was called from.
ROOT="$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)"
export PYTHONPATH="$ROOT/scripts/lib${PYTHONPATH:+:$PYTHONPATH}"
# Compiled files beside the sources would only be clutter.
export PYTHONDONTWRITEBYTECODE=1

die() {
    echo "$(basename "$0"): $*" >&2
    exit 1
}

# need PROGRAM HINT: ends the script, saying how to get PROGRAM, when it is missing.
need() {
    command -v "$1" >/dev/null 2>&1 || die "needs $1, which is not installed. $2"
}

need_python() {
    need python3 "Install Python 3.8 or newer."
}

# Sets and exports REDIS8_SERVER, a Redis 8.8: where the caller names none it comes from conda-forge, by micromamba, and is kept in target/peers.
use_redis_8() {
    need_python
    REDIS8_SERVER="$(PYTHONPATH="$ROOT/scripts" python3 -c 'from harness import tools; print(tools.redis_8() or "")')"
    [ -n "$REDIS8_SERVER" ] || die "Redis 8.8 cannot be had here: install micromamba, or name the program in REDIS8_SERVER"
    command -v "$REDIS8_SERVER" >/dev/null 2>&1 || die "REDIS8_SERVER=$REDIS8_SERVER is not a program"
    export REDIS8_SERVER
}

# Sets and exports RINGFORT_BIN, building the release when the caller named no program.
use_ringfort() {
    if [ -z "${RINGFORT_BIN:-}" ]; then
        need cargo "See https://rustup.rs"
        (cd "$ROOT" && cargo build --release --quiet --bin ringfort) || die "the release build failed"
        RINGFORT_BIN="${CARGO_TARGET_DIR:-$ROOT/target}/release/ringfort"
    fi
    command -v "$RINGFORT_BIN" >/dev/null 2>&1 || die "RINGFORT_BIN=$RINGFORT_BIN is not a program"
    export RINGFORT_BIN
}

# checked COMMAND...: the `cargo test` and `cargo build --profile test` of this command use the checked build (see checked_rustc.sh).
checked() {
    CARGO_PROFILE_TEST_INHERITS=release RUSTC_WORKSPACE_WRAPPER="${CHECKED_RUSTC:-$ROOT/scripts/lib/checked_rustc.sh}" "$@"
}

# npm_ci DIRECTORY [FLAG...]: installs the locked dependencies of a Node.js project, unless it has them.
npm_ci() {
    cmp --silent "$1/package-lock.json" "$1/installed-lock.json" && return
    (cd "$1" && npm ci --silent --no-audit --no-fund "${@:2}" && cp package-lock.json installed-lock.json)
}
