"""The parts of deploy/ and examples/: container, Kubernetes, packages, proxies, monitoring and a web backend.

Each part has a test.sh, which says what it needs and what this machine cannot do. Most need root and Debian's packages.
A failed part is not retried.
"""

import argparse
import os
import subprocess
import time

from harness.errors import Failed
from harness.tools import ROOT


def add_arguments(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("parts", nargs="*", metavar="PART", help="a directory such as deploy/proxies (default all)")


def run(options: argparse.Namespace, _directory: str) -> None:
    parts = options.parts or [str(test.parent.relative_to(ROOT)) for top in ("deploy", "examples") for test in sorted(ROOT.glob(f"{top}/*/test.sh"))]
    tests = {part: os.path.join(part, "test.sh") for part in parts}
    for test in tests.values():
        if not os.access(ROOT / test, os.X_OK):
            raise Failed(f"there is no {test}")
    failed = []
    for part, test in tests.items():
        began = time.monotonic()
        code = subprocess.run([test, *(["--short"] if options.short else [])], cwd=ROOT, check=False).returncode
        print(f"deploy: {part} {'FAILED after' if code else 'ok in'} {time.monotonic() - began:.0f} s")
        if code:
            failed.append(part)
    if failed:
        raise Failed(" ".join(failed))
    print(f"deploy: all {len(tests)} parts are well")
