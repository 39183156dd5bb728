"""Data races between the threads of a worker. Planted races must be found.

loom model-checks the worker lock (src/node/worker/lock.rs). ThreadSanitizer watches three threads that read and write a real keyspace
through that lock. No whole node runs: see docs/testing.md.

Needs cargo on Linux. Builds only scripts/races and the store, in target/races.
"""

import argparse
import os
import re
import subprocess

from harness import tools
from harness.errors import Failed
from harness.flags import positive

NEEDS_BINARY = False
CRATE = tools.SCRIPTS / "races"
CARGO_FLAGS = ["--quiet", "--target-dir", str(tools.TARGET / "races")]
MODEL = ["cargo", "test", *CARGO_FLAGS, "--features", "loom"]
# Stable Rust ships the sanitizer's runtime, but the flag is unstable, and the standard library is not instrumented.
SANITIZER = {"RUSTC_BOOTSTRAP": "1", "RUSTFLAGS": "-Zsanitizer=thread -Cunsafe-allow-abi-mismatch=sanitizer", "TSAN_OPTIONS": "halt_on_error=1"}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=positive(int), default=5, help="how long the store runs under ThreadSanitizer (default %(default)s)")


def sanitized_store() -> list[str]:
    """With --target, build scripts and macros are built without the sanitizer's flags."""
    version = subprocess.run(["rustc", "-vV"], stdout=subprocess.PIPE, text=True, check=True).stdout
    (host,) = re.findall(r"^host: (.*)$", version, re.MULTILINE)
    return ["cargo", "run", *CARGO_FLAGS, "--target", host, "--features", "ringfort-store", "--example", "store", "--"]


def must_find(what: str, report: str, words: list[str], variables: dict[str, str]) -> None:
    """The command must fail, with `report` in its output."""
    done = subprocess.run(words, cwd=CRATE, env=os.environ | variables, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace", check=False)
    if done.returncode == 0 or report not in done.stdout:
        print(done.stdout)
        raise Failed(f"the planted race was not found: {what}")
    print(f"races: found the planted race: {what}")


def run(options: argparse.Namespace, _directory: str) -> None:
    tools.need_cargo()
    tools.execute([*MODEL, "--test", "model"], "the lock failed its model check", CRATE)
    tools.execute([*MODEL, "--doc"], "the lock failed its compile-time tests", CRATE)
    print("races: loom finds no race in the worker lock")
    for plant in ("no-seq-cst", "no-release"):
        must_find(f"the lock with {plant}", "Causality violation", [*MODEL, "--test", "model", "--", "--nocapture", "a_reader_and_a_writer"], {"PLANT": plant})
    store = sanitized_store()
    done = subprocess.run([*store, str(options.seconds)], cwd=CRATE, env=os.environ | SANITIZER, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        raise Failed("the store failed under ThreadSanitizer")
    print(f"races: ThreadSanitizer finds no race in {done.stdout.strip()}")
    must_find("readers that share a Cell", "ThreadSanitizer: data race", [*store, "30", "plant"], SANITIZER)
