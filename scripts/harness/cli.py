"""Finds a command, parses its flags, runs it in a work directory, and decides the exit code.

A command is a module of `checks` or `benchmarks`. Its docstring is its help, and it defines:

    run(options, directory)    raises `Failed` at a wrong result. Returns the number of missed targets, or None if it has no targets
    add_arguments(parser)      optional: adds its own flags
    SHORT_DEFAULTS             optional: the defaults of those flags with --short
    NEEDS_BINARY               optional: False if it does not run ringfort
"""

import argparse
import importlib
import io
import os
import pkgutil
import shlex
import signal
import subprocess
import sys
import time
import traceback
from types import ModuleType

from elastic_load import LoadError
from resp import ProtocolError, ReplyError

import server as servers
from harness import benchmarks, checks, flags, tools
from harness.errors import Failed, UsageError

PACKAGES = {"checks": checks, "benchmarks": benchmarks}
# Any other exception is reported with its traceback.
EXPECTED_ERRORS = (Failed, servers.StartError, LoadError, ReplyError, ProtocolError, subprocess.SubprocessError)


def main(arguments: list[str]) -> int:
    commands = {name: module for package in PACKAGES.values() for name, module in commands_of(package).items()}
    if arguments[:1] in (["-h"], ["--help"]):
        print(overview())
        return 0
    if not arguments or arguments[0] not in commands:
        print(f"run: there is no command {arguments[0]!r}; scripts/run --help lists them" if arguments else overview(), file=sys.stderr)
        return 2
    name, *words = arguments
    command = importlib.import_module(commands[name])
    parser, options = parse(name, command, words)
    # Keeps our lines in order with those of child processes when the output is a file.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    # An exception unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    try:
        return execute(name, command, options, words)
    except UsageError as error:
        parser.error(str(error))
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def commands_of(package: ModuleType) -> dict[str, str]:
    """Module names by command name. A module named after a Python keyword ends in an underscore."""
    return {module.name.rstrip("_"): f"{package.__name__}.{module.name}" for module in pkgutil.iter_modules(package.__path__)}


def overview() -> str:
    lines = ["usage: scripts/run COMMAND [--binary PROGRAM] [--seed N] [--short] [--check] [FLAG...]"]
    for title, package in PACKAGES.items():
        lines += ["", f"{title}: {package.__doc__}"]
        lines += [f"  {name:<17}{str(importlib.import_module(module).__doc__).splitlines()[0]}" for name, module in commands_of(package).items()]
    return "\n".join([*lines, "", "`scripts/run COMMAND --help` describes a command. docs/testing.md also covers the shell scripts in scripts/."])


def parse(name: str, command: ModuleType, words: list[str]) -> tuple[argparse.ArgumentParser, argparse.Namespace]:
    parser = argparse.ArgumentParser(prog=f"scripts/run {name}", description=command.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    short_defaults = getattr(command, "SHORT_DEFAULTS", {})
    flags.add_common(parser, short_defaults)
    if hasattr(command, "add_arguments"):
        command.add_arguments(parser)
    if parser.parse_args(words).short:
        parser.set_defaults(**short_defaults)
    return parser, parser.parse_args(words)


def execute(name: str, command: ModuleType, options: argparse.Namespace, words: list[str]) -> int:
    directory, keeps_files = servers.work_dir(name), False
    try:
        if getattr(command, "NEEDS_BINARY", True):
            tools.use_ringfort(options.binary)
        started = time.monotonic()
        missed: int | None = command.run(options, directory)
    except UsageError:
        raise
    except Exception as error:
        if not isinstance(error, EXPECTED_ERRORS):
            traceback.print_exc()
        print(f"{name}: FAILED: {str(error) or type(error).__name__}", file=sys.stderr)
        if keeps_files := bool(os.listdir(directory)):
            seed = [] if "--seed" in words else ["--seed", str(options.seed)]
            print(f"{name}: the logs are kept in {directory}. To repeat: {shlex.join(['scripts/run', name, *seed, *words])}", file=sys.stderr)
        return 1
    finally:
        if not keeps_files:
            servers.remove(directory)
    if missed is not None:
        print(f"\n{name}: {f'{missed} of the targets missed' if missed else 'all targets are met'}, in {time.monotonic() - started:.0f} s")
    return 1 if missed and options.check else 0
