"""The flags that every command takes, and types for the flags of single commands."""

import argparse
import random
from collections.abc import Callable, Mapping


def add_common(parser: argparse.ArgumentParser, short_defaults: Mapping[str, object]) -> None:
    shortened = " ".join(f"--{name.replace('_', '-')} {value}" for name, value in short_defaults.items())
    group = parser.add_argument_group("flags of every command")
    group.add_argument("--binary", metavar="PROGRAM", help="the ringfort to run (default: RINGFORT_BIN, or a new release build)")
    group.add_argument("--seed", type=int, default=1, help="seeds the random input, if the command has any (default %(default)s)")
    group.add_argument("--short", action="store_true", help=f"run the short form{f': {shortened}' if shortened else ', if the command has one'}")
    group.add_argument("--check", action=argparse.BooleanOptionalAction, help="exit with 1 if a figure misses its target; a wrong result always does")


def default_to_new_seed(parser: argparse.ArgumentParser) -> None:
    """For commands that search for bugs, so that each run tries other input."""
    parser.set_defaults(seed=random.SystemRandom().randrange(1 << 32))


def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    """An argparse type."""

    def number(text: str) -> float:
        if not 0 < (value := kind(text)) < float("inf"):
            raise argparse.ArgumentTypeError("must be greater than 0")
        return value

    return number
