"""Starts and stops the servers of a command."""

import contextlib
import os
import socket
import subprocess
import time
from collections.abc import Iterator

import groups

import server as servers
from harness import tools

# Idle nodes exchange heartbeats, so their CPU time never stands still.
IDLE_CPU_SHARE = 0.25


@contextlib.contextmanager
def running(group: groups.Group) -> Iterator[groups.Group]:
    try:
        yield group.start()
    finally:
        group.kill()


def ringfort_group(directory: str, nodes: int, extra: tuple[str, ...] = (), threads: int = 0) -> groups.Group:
    """One node with default threads, or a cluster that is used through the plain port of its first node."""
    if nodes == 1:
        return _alone(servers.ringfort(directory, threads=threads, extra=extra))
    cluster: groups.Group = groups.plain(groups.ringfort_cluster(directory, nodes, extra))
    return cluster


def redis_group(directory: str) -> groups.Group:
    """One Redis 8.8, or the program that REDIS8_SERVER names."""
    server = servers.redis(directory)
    server.binary = tools.need_redis_8()
    return _alone(server)


def _alone(server: servers.Server) -> groups.Group:
    return groups.Group(server.name, [server], server.port, lambda _: None)


def wait_until_idle(group: groups.Group, window_seconds: float = 0.2, seconds_max: float = 15.0) -> None:
    """Returns once the servers have used almost no CPU for one window: followers have caught up, and no snapshot is being written."""
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        before = group.cpu_seconds()
        time.sleep(window_seconds)
        if group.cpu_seconds() - before < IDLE_CPU_SHARE * window_seconds:
            return


@contextlib.contextmanager
def memcached() -> Iterator[tuple[int, subprocess.Popen[bytes]]]:
    """The real one, with its default settings."""
    port = servers.free_port()
    command = ["memcached", "-l", servers.Server.host, "-p", str(port), "-U", "0"]
    if os.geteuid() == 0:
        command += ["-u", "nobody"]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        await_port(port)
        yield port, process
    finally:
        process.terminate()
        process.wait()


def await_port(port: int) -> None:
    deadline = time.monotonic() + 30
    while True:
        try:
            socket.create_connection((servers.Server.host, port), timeout=5).close()
            return
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)
