"""Licenses, bans, sources and advisories of the dependencies, by cargo-deny with deny.toml.

Advisories are checked only if the RustSec database can be fetched. The last line says whether they were.

Needs cargo. cargo-deny comes from conda-forge through micromamba, unless CARGO_DENY names it.
"""

import argparse
import os
import subprocess

from harness import tools
from harness.errors import Failed

NEEDS_BINARY = False
FETCH_SECONDS_MAX = 30


def add_arguments(parser: argparse.ArgumentParser) -> None:
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--offline", action="store_true", help="do not try to fetch the database")
    mode.add_argument("--strict", action="store_true", help="fail if the database cannot be fetched")


def fetch_database(deny: str) -> bool:
    # `timeout` also ends the git processes that cargo-deny starts.
    words = ["timeout", str(FETCH_SECONDS_MAX), deny, "fetch", "db"]
    return subprocess.run(words, cwd=tools.ROOT, env={**os.environ, "GIT_TERMINAL_PROMPT": "0"}, check=False).returncode == 0


def run(options: argparse.Namespace, _directory: str) -> None:
    deny = tools.from_conda_forge("cargo-deny", "cargo-deny", "0.19.0", "CARGO_DENY")
    if not deny:
        raise Failed("cargo-deny is not available")
    tools.execute([deny, "--locked", "check", "licenses", "bans", "sources"], "licenses, bans or sources do not pass", tools.ROOT)
    if not options.offline and fetch_database(deny):
        tools.execute([deny, "--locked", "check", "--disable-fetch", "advisories"], "advisories do not pass", tools.ROOT)
        print("deny: licenses, bans, sources and advisories pass")
        return
    reason = "--offline was given" if options.offline else "the RustSec database could not be fetched"
    print(f"deny: licenses, bans and sources pass; advisories were NOT CHECKED: {reason}")
    if options.strict:
        raise Failed("--strict requires the advisories")
