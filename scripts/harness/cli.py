"""Finds a command, parses its flags, runs it in a work directory, and decides the exit code.

A command is a module of `checks` or `benchmarks`. Its docstring is its help, and it defines:

    run(options, directory)    raises `Failed` at a wrong result. Returns the number of missed targets, or None if it has no targets
    add_arguments(parser)      optional: adds its own flags
    SHORT_DEFAULTS             optional: the defaults of those flags with --short
    NEEDS_BINARY               optional: False if it does not run ringfort

A command that wraps a `standalone` script takes only --binary of the common flags, and defines these instead:

    SCRIPT                     its path below scripts/
    main(words)                installs what the script needs, and executes it
    SCRIPT_HAS_HELP            optional: True if the script lists its own flags at --help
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
from harness import benchmarks, checks, flags, standalone, tools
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
    # Keeps our lines in order with those of child processes when the output is a file.
    if isinstance(sys.stdout, io.TextIOWrapper):
        sys.stdout.reconfigure(line_buffering=True)
    # An exception unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))
    try:
        return execute_standalone(name, command, words) if hasattr(command, "main") else execute(name, command, words)
    except KeyboardInterrupt:
        return 128 + signal.SIGINT


def commands_of(package: ModuleType) -> dict[str, str]:
    """Module names by command name. A module named after a Python keyword ends in an underscore."""
    return {module.name.rstrip("_"): f"{package.__name__}.{module.name}" for module in pkgutil.iter_modules(package.__path__)}


def overview() -> str:
    lines = ["usage: scripts/run COMMAND [--binary PROGRAM] [FLAG...]"]
    for title, package in PACKAGES.items():
        lines += ["", f"{title}: {package.__doc__}"]
        lines += [f"  {name:<17}{str(importlib.import_module(module).__doc__).splitlines()[0]}" for name, module in commands_of(package).items()]
    return "\n".join([*lines, "", "`scripts/run COMMAND --help` describes a command. docs/testing.md also covers the scripts that drive cargo."])


def parse(name: str, command: ModuleType, words: list[str]) -> tuple[argparse.ArgumentParser, argparse.Namespace]:
    parser = argparse.ArgumentParser(prog=f"scripts/run {name}", description=command.__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    short_defaults = getattr(command, "SHORT_DEFAULTS", {})
    flags.add_common(parser, short_defaults)
    if hasattr(command, "add_arguments"):
        command.add_arguments(parser)
    if parser.parse_args(words).short:
        parser.set_defaults(**short_defaults)
    return parser, parser.parse_args(words)


def execute_standalone(name: str, command: ModuleType, words: list[str]) -> int:
    if {"-h", "--help"} & set(words):
        print(f"{command.__doc__}\nOf the common flags, this command takes --binary PROGRAM.")
        if getattr(command, "SCRIPT_HAS_HELP", False):
            print()
            standalone.execute(command.SCRIPT, ["--help"])
        return 0
    parser = argparse.ArgumentParser(prog=f"scripts/run {name}", add_help=False, allow_abbrev=False)
    parser.add_argument("--binary")
    options, words = parser.parse_known_args(words)
    try:
        tools.use_ringfort(options.binary)
        command.main(words)
    except Failed as error:
        print(f"{name}: FAILED: {error}", file=sys.stderr)
        return 1
    return 0


def execute(name: str, command: ModuleType, words: list[str]) -> int:
    parser, options = parse(name, command, words)
    directory, keeps_files = servers.work_dir(name), False
    try:
        if getattr(command, "NEEDS_BINARY", True):
            tools.use_ringfort(options.binary)
        started = time.monotonic()
        missed: int | None = command.run(options, directory)
    except UsageError as error:
        parser.error(str(error))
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
