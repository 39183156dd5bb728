"""Runs the scripts that parse their own arguments, keep their own work directory and decide their own exit code."""

import runpy
import sys
from collections.abc import Sequence

from harness import tools


def execute(script: str, words: Sequence[str]) -> None:
    """Runs a file below scripts/ as the main program of this process. Its `sys.exit` passes through."""
    sys.argv = [str(tools.SCRIPTS / script), *words]
    runpy.run_path(sys.argv[0], run_name="__main__")


def check_history_checker() -> None:
    """A verdict on a history counts only if the checker tells known good histories from bad ones."""
    tools.execute([sys.executable, tools.SCRIPTS / "lib/history_test.py"], "the history checker fails its own tests")
