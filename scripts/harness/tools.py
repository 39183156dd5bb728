"""Finds, builds or installs the programs and libraries that commands need. What it installs is kept in Cargo's target directory."""

import fcntl
import os
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from harness.errors import Failed

ROOT = Path(__file__).resolve().parents[2]
SCRIPTS = ROOT / "scripts"
TARGET = Path(os.path.abspath(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target"))
PEERS = TARGET / "peers"
REDIS_8_VERSION = "8.8.0"
VALKEY_VERSION = "9.1.0"


def need(program: str, debian_packages: str) -> str:
    """Returns the path of a program that must be installed."""
    if found := shutil.which(program):
        return os.path.abspath(found)
    raise Failed(f"{program} is not installed. On Debian: apt-get install {debian_packages}")


def need_redis_server() -> str:
    return need(os.environ.get("REDIS_SERVER", "redis-server"), "redis-server")


def need_redis_benchmark() -> str:
    return need(os.environ.get("REDIS_BENCHMARK", "redis-benchmark"), "redis-tools")


def need_cargo() -> None:
    if not shutil.which("cargo"):
        raise Failed("cargo is not installed. See https://rustup.rs")


def execute(words: Sequence[str | Path], failure: str, cwd: Path | None = None) -> None:
    """Runs a program that shares our output. `failure` is the message if its exit code is not 0."""
    if subprocess.run(words, cwd=cwd, check=False).returncode:
        raise Failed(failure)


def use_ringfort(named: str | None) -> None:
    """Sets RINGFORT_BIN, which `server` and child processes read. The shell scripts find or build the program with the same function."""
    if named:
        os.environ["RINGFORT_BIN"] = named
    (program,) = from_shell("common.sh", "use_ringfort", "RINGFORT_BIN")
    if not (found := shutil.which(program)):
        raise Failed(f"{program} is not a program")
    os.environ["RINGFORT_BIN"] = os.path.abspath(found)


def example(package: str, name: str, variable: str) -> str:
    """The program that the environment variable names, or a release build of a package's example."""
    if named := os.environ.get(variable):
        return named
    need_cargo()
    execute(["cargo", "build", "--release", "--quiet", "-p", package, "--examples"], f"the release build of {package} failed", ROOT)
    return str(TARGET / "release/examples" / name)


def elastic_load() -> str:
    return example("elastic-load", "elastic-load", "ELASTIC_LOAD")


def redis_8() -> str | None:
    return from_conda_forge("redis-server", "redis-server", REDIS_8_VERSION, "REDIS8_SERVER")


def need_redis_8() -> str:
    if found := shutil.which(redis_8() or ""):
        return os.path.abspath(found)
    raise Failed("Redis 8.8 is not available: install micromamba, or name its redis-server in REDIS8_SERVER")


def valkey() -> str | None:
    return from_conda_forge("valkey-server", "valkey-server", VALKEY_VERSION, "VALKEY_SERVER")


def need_valkey() -> str:
    if found := shutil.which(valkey() or ""):
        return os.path.abspath(found)
    raise Failed("Valkey 9.1 is not available: install micromamba, or name its valkey-server in VALKEY_SERVER")


def seaweedfs() -> str | None:
    return from_conda_forge("seaweedfs", "weed", "4.18", "SEAWEEDFS")


def from_conda_forge(package: str, program: str, version: str, variable: str) -> str | None:
    """The program that the environment variable names, or that of a conda-forge package. None, after a message, if it is not available."""
    if named := os.environ.get(variable):
        return named
    PEERS.mkdir(parents=True, exist_ok=True)
    # Concurrent micromamba processes corrupt each other's view of their shared cache, and a program appears before its libraries.
    with (PEERS / "install.lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return _find_or_install(package, program, version, variable)


def _find_or_install(package: str, program: str, version: str, variable: str) -> str | None:
    prefix = PEERS / f"{package}-{version}"
    found = prefix / "bin" / program
    if found.exists():
        return str(found)
    if not shutil.which("micromamba"):
        print(f"{program} {version} comes from conda-forge: install micromamba, or name a program in {variable}", file=sys.stderr)
        return None
    create = ["micromamba", "create", "--yes", "--prefix", str(prefix), "--override-channels", "--channel", "conda-forge", f"{package}={version}"]
    # Shell scripts read the path from our standard output.
    if subprocess.run(create, stdout=subprocess.DEVNULL, check=False).returncode or not found.exists():
        print(f"conda-forge gave no {program} {version}: name a program in {variable}", file=sys.stderr)
        return None
    return str(found)


def pip_install(venv: str, *requirements: str) -> Path:
    """Installs into a virtual environment below the target directory, and returns its `bin`."""
    programs = TARGET / venv / "bin"
    if not (programs / "pip").exists():
        execute([sys.executable, "-m", "venv", TARGET / venv], "python3 -m venv failed. On Debian: apt-get install python3-venv")
    execute([programs / "pip", "install", "--quiet", "--disable-pip-version-check", *requirements], f"pip could not install {' '.join(requirements)}")
    return programs


def npm_install(source: Path, destination: str) -> Path:
    """Copies the files of a Node.js project below the target directory, installs its locked dependencies there, and returns the copy."""
    need("node", "nodejs")
    need("npm", "npm")
    home = TARGET / destination
    home.mkdir(parents=True, exist_ok=True)
    for file in source.iterdir():
        if file.is_file():
            shutil.copy(file, home)
    from_shell("common.sh", f"npm_ci {shlex.quote(str(home))}")
    return home


def install_clients(redis_tool: str) -> list[str]:
    """Returns the directory of the clients' sources, that of their installation, and the shell commands for Python and the redis-rs program."""
    return from_shell("clients.sh", f"prepare_clients {shlex.quote(redis_tool)}", "CLIENTS", "CLIENTS_HOME", "PYTHON_OF_CLIENTS", "REDIS_RS")


def from_shell(library: str, call: str, *variables: str) -> list[str]:
    """Calls a shell function of scripts/lib, and returns the values that it sets. An unset variable is empty."""
    values = " ".join(f'"${{{variable}:-}}"' for variable in variables)
    script = f'set -euo pipefail; source "$1/common.sh"; source "$1/{library}"; {call} >&2; printf "%s\\n" {values}'
    done = subprocess.run(["bash", "-c", script, "run", SCRIPTS / "lib"], stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise Failed(f"{call} of scripts/lib/{library} failed")
    return done.stdout.splitlines()
