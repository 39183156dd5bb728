# shellcheck shell=bash
# What start.sh and test.sh need: programs, and Python packages in ./venv. Sourced, never run. HERE is the directory of the example.

# Debian keeps nginx where only root looks.
PATH="$PATH:/usr/sbin"

die() {
    echo "$(basename "$0"): $*" >&2
    exit 1
}

# need PROGRAM HINT
need() {
    command -v "$1" >/dev/null || die "needs $1, which is not installed. $2"
}

# Sets RINGFORT_BIN to the full path, because the processes run in another directory.
use_ringfort() {
    need "${RINGFORT_BIN:-ringfort}" "In the repository: cargo install --locked --path ."
    RINGFORT_BIN="$(realpath "$(command -v "${RINGFORT_BIN:-ringfort}")")"
    export RINGFORT_BIN
}

# use_packages LIST: installs them into ./venv, unless it has them.
use_packages() {
    local list="$HERE/$1" installed="$HERE/venv/installed-$1"
    cmp --silent "$list" "$installed" && return
    need python3 "On Debian: apt-get install python3 python3-venv"
    python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))' || die "needs Python 3.11 or newer"
    echo "Installing the packages of $1 into $HERE/venv"
    [ -x "$HERE/venv/bin/pip" ] || python3 -m venv "$HERE/venv" || die "python3 -m venv failed. On Debian: apt-get install python3-venv"
    "$HERE/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile --requirement "$list" ||
        die "pip could not install $1. That needs the Python package index; where there is none, point pip to a copy (PIP_INDEX_URL or PIP_FIND_LINKS)"
    cp "$list" "$installed"
}
