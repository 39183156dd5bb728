# shellcheck shell=bash
# Installs the libraries of scripts/programs under target/programs, in pinned versions. Sourced after common.sh, never run.

# Exports PYTHON_OF_PROGRAMS. Scripts that run side by side take turns.
install_python_programs() {
    local home="${CARGO_TARGET_DIR:-$ROOT/target}/programs"
    mkdir -p "$home"
    {
        flock 9
        [ -x "$home/bin/pip" ] || python3 -m venv "$home" || die "python3 -m venv failed. On Debian: apt-get install python3-venv"
        "$home/bin/pip" install --quiet --disable-pip-version-check --requirement "$ROOT/scripts/programs/requirements.txt" ||
            die "pip could not install the programs"
    } 9>"$home.lock"
    export PYTHON_OF_PROGRAMS="$home/bin/python"
}

# Exports PYTHON_OF_PROGRAMS, and NODE_PROGRAMS if Node.js and npm are installed.
install_programs() {
    local home="${CARGO_TARGET_DIR:-$ROOT/target}/programs"
    install_python_programs
    if command -v node >/dev/null && command -v npm >/dev/null; then
        export NODE_PROGRAMS="$home/node"
        mkdir -p "$NODE_PROGRAMS"
        cp "$ROOT/scripts/programs/node/"* "$NODE_PROGRAMS/"
        npm_ci "$NODE_PROGRAMS" --ignore-scripts || die "npm could not install the job queues"
    fi
}
