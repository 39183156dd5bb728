"""Waits for a condition, with a deadline."""

import socket
import time
from collections.abc import Callable

import groups
from resp import ProtocolError, ReplyError

from harness.errors import Failed

Errors = tuple[type[Exception], ...]

# What a client gets from a server that is starting, stopping or without a leader.
UNAVAILABLE: Errors = (OSError, ProtocolError, ReplyError)
# Idle nodes exchange heartbeats, so their CPU time never stands still.
IDLE_CPU_SHARE = 0.25


def wait_until(what: str, holds: Callable[[], object], seconds: float, *, pause_seconds: float = 0.1, retry_on: Errors = (),
               details: Callable[[], str] = str) -> None:
    """Polls until `holds` returns a true value, or raises `Failed` with the last error and `details`, such as a log.

    An exception in `retry_on` counts as a false value. Any other ends the wait at once.
    """
    deadline = time.monotonic() + seconds
    while True:
        reason = ""
        try:
            if holds():
                return
        except retry_on as error:
            reason = f": {error}"
        if time.monotonic() > deadline:
            raise Failed(f"timed out after {seconds:.0f} s waiting until {what}{reason}\n{details()}".strip())
        time.sleep(pause_seconds)


def wait_for_port(port: int, seconds: float = 30.0) -> None:
    def accepts() -> bool:
        with socket.create_connection(("127.0.0.1", port), timeout=5):
            return True

    wait_until(f"port {port} accepts connections", accepts, seconds, pause_seconds=0.05, retry_on=(OSError,))


def wait_until_idle(group: groups.Group, window_seconds: float = 0.2, seconds_max: float = 15.0) -> None:
    """Returns once the servers have used almost no CPU for one window, or after `seconds_max`.

    Followers have then caught up, and no snapshot is being written.
    """
    deadline = time.monotonic() + seconds_max
    while time.monotonic() < deadline:
        before = group.cpu_seconds()
        time.sleep(window_seconds)
        if group.cpu_seconds() - before < IDLE_CPU_SHARE * window_seconds:
            return
