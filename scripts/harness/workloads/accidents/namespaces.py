"""The namespaces of one trial. The trial is their first process, so its nodes, mounts and networks end with it."""

import os
import subprocess

from harness import tools

PROGRAMS = {"unshare": "util-linux", "setpriv": "util-linux", "mount": "mount", "ip": "iproute2", "nft": "nftables", "openssl": "openssl"}
ENTER = ["unshare", *(["--map-root-user"] if os.geteuid() else []), "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
PROBE = """mount -t tmpfs tmpfs /run && ip netns add probe && ip link add switch type bridge && ip link add outer type veth peer name inner netns probe &&
           ip netns exec probe nft add table ip probe"""


def why_impossible() -> str | None:
    """What the machine does not allow. Raises `Failed` if a program is not installed."""
    for program, package in PROGRAMS.items():
        tools.need(program, package)
    probe = subprocess.run([*ENTER, "sh", "-c", PROBE], capture_output=True, text=True, check=False)
    return probe.stderr.strip() or f"exit code {probe.returncode}" if probe.returncode else None
