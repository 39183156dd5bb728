"""Clients that work in background threads while a command injects faults."""

import contextlib
import random
import threading
from collections.abc import Callable, Generator
from typing import Self

from harness.errors import Failed

# A client works for ever. It yields wherever it may be stopped, with the number of operations since it last did.
Steps = Generator[int, None, None]


class Load:
    """Runs `client(number, draw)` in each of `clients` threads, from entering a `with` block until `stop` or the block's end."""

    def __init__(self, client: Callable[[int, random.Random], Steps], clients: int, seed: int) -> None:
        self._counts = [0] * clients
        self._failures: list[Failed] = []
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(number, client(number, random.Random(seed * clients + number))), daemon=True) for number in range(clients)
        ]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, error_type: type[BaseException] | None, *_: object) -> None:
        # After an error, a client may be waiting for a server that is gone, and its own failure would hide the cause.
        if error_type:
            self._stopping.set()
        else:
            self.stop()

    @property
    def count(self) -> int:
        """The operations of all clients so far."""
        return sum(self._counts)

    def stop(self) -> int:
        """Waits for each client's next yield, and returns `count`. Raises the first `Failed` of a client."""
        self._stopping.set()
        for thread in self._threads:
            thread.join()
        if self._failures:
            raise self._failures[0]
        return self.count

    def _run(self, number: int, steps: Steps) -> None:
        try:
            with contextlib.closing(steps):
                for operations in steps:
                    self._counts[number] += operations
                    if self._stopping.is_set():
                        return
        except Failed as error:
            self._failures.append(error)
