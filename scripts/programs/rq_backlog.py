"""RQ's jobs per second with a queue of constant length; see scripts/harness/benchmarks/queues.py."""

import multiprocessing
import os
import sys
import time

import common
from redis import Redis
from rq import Queue, SimpleWorker

BACKLOG = int(os.environ["BACKLOG"])
RUN_SECONDS = float(os.environ["RUN_SECONDS"])
WARM_UP_SECONDS = 0.3
WORKERS = 4
JOBS_PER_BULK = 500
# Workers are forks of this process, so they find the function in their own main module.
JOB = "__main__.successor"

processes = multiprocessing.get_context("fork")
finished = processes.Value("q", 0)
queue = Queue("jobs", connection=Redis(common.HOST, common.PORT))


def successor() -> None:
    queue.enqueue(JOB)
    with finished.get_lock():
        finished.value += 1


def work() -> None:
    # The default worker forks for every job, which would hide the cost of the server.
    SimpleWorker([queue], connection=queue.connection).work(logging_level="WARNING")


def measure() -> float:
    workers = [processes.Process(target=work) for _ in range(WORKERS)]
    try:
        for worker in workers:
            worker.start()
        time.sleep(WARM_UP_SECONDS)
        # Without the lock, which a killed worker could keep.
        counter = finished.get_obj()
        started, before = time.monotonic(), counter.value
        time.sleep(RUN_SECONDS)
        rate = float(counter.value - before) / (time.monotonic() - started)
        if not all(worker.is_alive() for worker in workers):
            sys.exit("a worker has ended")
        return rate
    finally:
        for worker in workers:
            worker.kill()
            worker.join()


def main() -> None:
    for missing in range(BACKLOG + WORKERS - queue.count, 0, -JOBS_PER_BULK):
        queue.enqueue_many([Queue.prepare_data(JOB)] * min(missing, JOBS_PER_BULK))
    rate = measure() if RUN_SECONDS else 0
    common.equal(queue.failed_job_registry.count, 0, "failed jobs")
    print(rate, queue.count)


if __name__ == "__main__":
    main()
