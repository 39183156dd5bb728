"""Three nodes, and the conformance files against the first of them. See `scripts/run conformance --help`."""

import os
import subprocess
import sys

import server as servers
from harness.cluster import Cluster


def main():
    files = sys.argv[1] if len(sys.argv) > 1 else ""
    directory = servers.work_dir("conformance")
    group = Cluster.ringfort(directory, flags=["--enable-debug-command", "yes"])
    try:
        group.start()
        environment = dict(
            os.environ,
            RINGFORT_CONFORMANCE_ADDR=f"127.0.0.1:{group.members[0].port}",
            RINGFORT_CONFORMANCE_WITH_OTHERS="yes",
            RINGFORT_CONFORMANCE_FILES=files,
        )
        test = ["cargo", "test", "--quiet", "--workspace", "--test", "conformance", "every_file", "--", "--nocapture"]
        return subprocess.run(test, env=environment, check=False).returncode
    finally:
        group.kill()
        servers.remove(directory)


if __name__ == "__main__":
    sys.exit(main())
