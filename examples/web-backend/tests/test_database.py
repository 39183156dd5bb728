"""The first start: all processes find no database, and make it together."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from threading import Barrier

from flask import Flask

from expenses import database

PROCESSES = 6


def test_processes_that_start_at_once_do_not_lock_each_other_out(tmp_path: Path) -> None:
    """SQLite does not wait where two switch to the write-ahead log: one of some hundred starts failed with `database is locked`."""
    barrier = Barrier(PROCESSES, timeout=60)

    def start(app: Flask) -> None:
        barrier.wait()
        database.install(app)

    with ThreadPoolExecutor(PROCESSES) as processes:
        for number in range(60):
            # Not in the threads: if one of them fails before the barrier, the others wait for it.
            apps = [Flask("expenses") for _ in range(PROCESSES)]
            for app in apps:
                app.config["DATABASE"] = str(tmp_path / f"{number}.db")
            list(processes.map(start, apps))
