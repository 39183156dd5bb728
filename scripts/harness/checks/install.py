"""Installs the servers and libraries that several checks share, and the largest of the others.

Each check installs what it lacks, so this is optional. CI runs it during the first build, and before checks that would install the same
program at the same time.
"""

import argparse

from harness import tools
from harness.checks import rest, search_clients
from harness.errors import Failed

NEEDS_BINARY = False


def run(_options: argparse.Namespace, _directory: str) -> None:
    tools.need_redis_8()
    if not tools.valkey() or not tools.seaweedfs():
        raise Failed("a server is not available")
    tools.from_shell("programs.sh", "install_programs", "NODE_PROGRAMS")
    tools.from_shell("../../deploy/kubernetes/tools.sh", "use_control_plane && use_yaml", "PYTHON")
    rest.install()
    search_clients.install()
