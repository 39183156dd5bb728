"""Celery with its broker and results behind Sentinel. A success is a task that was sent, run by the worker, and returned its result."""

import itertools
import os
import threading
import time

from celery import Celery

# A task that a killed node had just handed to the worker is lost, as with Redis.
RESULT_SECONDS_MAX = 10.0

password = os.environ["PASSWORD"]
url = ";".join(f"sentinel://:{password}@{address}" for address in os.environ["SENTINELS"].split(","))
# Longer than the second for which the worker blocks in BRPOP.
timeout = max(2.0, float(os.environ["TIMEOUT_SECONDS"]))
options = {"master_name": "mymaster", "socket_timeout": timeout, "sentinel_kwargs": {"password": password, "socket_timeout": timeout}}
app = Celery("celery_app", broker=url, backend=url)
app.conf.update(broker_transport_options=options, result_backend_transport_options=options, redis_socket_timeout=timeout, result_backend_always_retry=True)


@app.task(name="square")
def square(number: int) -> int:
    return number * number


def run_task(number: int) -> str:
    task_id = square.delay(number).id
    deadline = time.monotonic() + RESULT_SECONDS_MAX
    while time.monotonic() < deadline:
        time.sleep(0.05)
        meta = app.backend.get_task_meta(task_id)
        if meta["status"] == "SUCCESS":
            return "ok" if meta["result"] == number * number else f"wrong result {meta['result']}"
    return "no result"


def produce() -> None:
    for number in itertools.count():
        try:
            outcome = run_task(number)
        except Exception as error:
            outcome = repr(error)
        print(time.time(), outcome, flush=True)
        time.sleep(0.1)


if __name__ == "__main__":
    app.conf.worker_redirect_stdouts = False
    threading.Thread(target=produce, daemon=True).start()
    app.worker_main(["--quiet", "worker", "--pool", "solo", "--without-mingle", "--without-gossip"])
