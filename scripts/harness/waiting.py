"""Waits for a condition, with a deadline."""

import socket
import time
from collections.abc import Callable

from resp import ProtocolError, ReplyError

from harness.errors import Failed

Errors = tuple[type[Exception], ...]

# What a client gets from a server that is starting, stopping or without a leader.
UNAVAILABLE: Errors = (OSError, ProtocolError, ReplyError)


def wait_until(what: str, holds: Callable[[], object], seconds: float, *, pause_seconds: float = 0.1, retry_on: Errors = (),
               details: Callable[[], str] = str, now: Callable[[], float] = time.monotonic) -> None:
    """Polls until `holds` returns a true value, or raises `Failed` with the last error and `details`, such as a log.

    An exception in `retry_on` counts as a false value. Any other ends the wait at once. `now` is the clock of the deadline.
    """
    deadline = now() + seconds
    while True:
        reason = ""
        try:
            if holds():
                return
        except retry_on as error:
            reason = f": {error}"
        if now() > deadline:
            raise Failed(f"timed out after {seconds:.0f} s waiting until {what}{reason}\n{details()}".strip())
        time.sleep(pause_seconds)


def wait_for_port(port: int, seconds: float = 30.0) -> None:
    def accepts() -> bool:
        with socket.create_connection(("127.0.0.1", port), timeout=5):
            return True

    wait_until(f"port {port} accepts connections", accepts, seconds, pause_seconds=0.05, retry_on=(OSError,))
