"""A job queue: three worker processes share the jobs of one topic. One worker is killed, and one job is broken.

    python examples/work_queue.py

Each job goes to one worker at a time. The killed worker's job is redelivered to another worker, and the job that always
fails goes to the dead letter topic, which its worker logs as a warning.
"""

import multiprocessing
import os
import tempfile
from pathlib import Path

import kafkalite

JOBS = 60
WORKERS = 3
BROKEN_JOB = 13
"""This job fails in every attempt."""
FATAL_JOB = 7
"""This job kills the first worker that receives it."""
KILLED_STATUS = 9
"""The exit status of the worker that is killed."""


def work(path: Path, name: str) -> None:
    """Process jobs until none are left."""
    with kafkalite.connect(path) as store:
        jobs = store.topic("jobs", value=int)
        results = store.topic("done", key=str, value=int)

        with store.share_group("workers", jobs, max_delivery_count=3, dead_letter="failed") as group:
            for job in group.records(until="end"):
                if job.value == FATAL_JOB and job.delivery_count == 1:
                    os._exit(KILLED_STATUS)  # As after a kill, no cleanup runs.
                if job.value == BROKEN_JOB:
                    group.release(job)  # The job is delivered again, to any worker.
                else:
                    results.append(job.value, key=name)  # Requesting the next job accepts this one.


def main() -> None:
    """Fill the queue, start the workers, and print what they did."""
    spawn = multiprocessing.get_context("spawn")
    with tempfile.TemporaryDirectory() as directory:
        path = Path(directory) / "queue.klite"
        with kafkalite.connect(path) as store:
            store.topic("failed", value=int)
            store.topic("done", key=str, value=int)
            # `delete_finished` removes a job once all groups have finished it. Naming "workers" makes the topic wait
            # for that group even before it has joined.
            jobs = store.topic("jobs", partitions=2, value=int, delete_finished=["workers"])
            jobs.append_many(range(JOBS))

        workers = [spawn.Process(target=work, args=(path, f"worker {number}")) for number in range(WORKERS)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        exit_statuses = [worker.exitcode for worker in workers]
        print("killed:", exit_statuses.count(KILLED_STATUS))

        with kafkalite.connect(path) as store:
            finished_jobs = {record.value for record in store.topic("done", key=str, value=int).read()}
            print("jobs done:", len(finished_jobs), "without the broken one:", BROKEN_JOB not in finished_jobs)

            for letter in store.topic("failed", value=int).read():
                delivery_count = dict(letter.headers)["_dlq.errors.delivery.count"] or b""
                print("dead letter: job", letter.value, "after", delivery_count.decode(), "deliveries")
            print("check:", "clean" if store.check().ok else "damaged")


if __name__ == "__main__":
    main()
