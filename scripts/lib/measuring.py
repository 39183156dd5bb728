"""What the scripts that measure transactions share: servers, waiting for background work, Markdown tables, and the end of a run."""

import argparse
import contextlib
import shlex
import signal
import sys
import time
from collections.abc import Callable, Iterator

import cache_servers
import groups
import server as servers
from resp import ProtocolError, ReplyError

# Idle nodes exchange heartbeats, so their CPU time never stands still.
IDLE_CPU_SHARE = 0.25


class Failed(Exception):
    """A server gave a wrong result, or a measurement could not be taken."""


@contextlib.contextmanager
def running(group: groups.Group) -> Iterator[groups.Group]:
    try:
        yield group.start()
    finally:
        group.kill()


def ringfort(directory: str, nodes: int, extra: tuple[str, ...] = ()) -> groups.Group:
    """One node with default threads, or a cluster that is used through the plain port of its first node."""
    if nodes == 1:
        return _alone(servers.ringfort(directory, threads=0, extra=extra))
    cluster: groups.Group = groups.plain(groups.ringfort_cluster(directory, nodes, extra))
    return cluster


def redis(directory: str) -> groups.Group:
    """One Redis 8.8, or the program that REDIS8_SERVER names."""
    server = servers.redis(directory)
    server.binary = cache_servers.find_peer(cache_servers.REDIS)
    if not server.binary:
        raise Failed("Redis is not available")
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


def print_head(*titles: str) -> None:
    print()
    print_row(*titles)
    print("|" + "---|" * len(titles))


def print_row(*cells: str) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def verdict(holds: bool) -> str:
    return "PASS" if holds else "FAIL"


def positive(kind: Callable[[str], float]) -> Callable[[str], float]:
    """An argparse type."""

    def number(text: str) -> float:
        if not 0 < (value := kind(text)) < float("inf"):
            raise argparse.ArgumentTypeError("must be greater than 0")
        return value

    return number


def run(name: str, measure: Callable[[str], int], check: bool) -> int:
    """Calls `measure` with a work directory, and returns the script's exit code. `measure` returns the number of missed targets."""
    # An exception unwinds the stack, which stops the servers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    started, directory = time.monotonic(), servers.work_dir(name)
    try:
        missed = measure(directory)
    except (Failed, servers.StartError, ReplyError, ProtocolError, OSError) as error:
        print(f"\n{name}: FAILED: {error}\n{name}: the logs are kept in {directory}. To repeat: scripts/{name}.sh {shlex.join(sys.argv[1:])}")
        return 1
    servers.remove(directory)
    print(f"\n{name}: {f'{missed} targets are missed' if missed else 'all targets are met'}, in {time.monotonic() - started:.0f} s")
    return int(check and missed > 0)
