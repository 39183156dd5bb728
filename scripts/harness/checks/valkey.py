"""Random commands get the replies of Valkey 9.1, except for the differences between it and Redis that tests/differential/README.md lists.

The differential test sends the commands that Redis has too, and `newer --valkey` the others.

Needs cargo. Valkey comes from conda-forge through micromamba, unless VALKEY_SERVER names it.
"""

import argparse
import os
import subprocess

from harness import tools
from harness.checks import newer
from harness.errors import Failed
from harness.flags import default_to_new_seed, positive

SHORT_DEFAULTS = {"commands": 5000}


def add_arguments(parser: argparse.ArgumentParser) -> None:
    default_to_new_seed(parser)
    parser.add_argument("--commands", type=positive(int), default=60_000, help="of each part (default %(default)s)")
    parser.add_argument("--nodes", type=positive(int), default=1, help="(default %(default)s)")


def run(options: argparse.Namespace, directory: str) -> None:
    flags = ["--commands", str(options.commands), "--seed", str(options.seed), "--nodes", str(options.nodes)]
    test = ["cargo", "test", "--quiet", "--workspace", "--test", "differential", "--", *flags]
    if subprocess.run(test, env=dict(os.environ, REDIS8_SERVER=tools.need_valkey()), cwd=tools.ROOT, check=False).returncode:
        raise Failed("the differential test has found differences")
    newer.run(argparse.Namespace(**vars(options), valkey=True), directory)
