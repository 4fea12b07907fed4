"""Worker pools: processes that pass the records of a group to a handler.

`ConsumerGroup.run` and `ShareGroup.run` cover most uses. These names are for frameworks that are built on a pool.
"""

try:
    import concurrent.futures.thread  # noqa: F401  (it registers a hook for the exit, which `lifetime` depends on)
except RuntimeError as error:
    error.add_note(
        "A pool cannot start, because the main thread has ended; to keep the pool running, join() its thread."
    )
    raise

from kafkalite.workers.failures import AttemptFailure, failure_of
from kafkalite.workers.pool import run
from kafkalite.workers.slot import PoolStatus, WorkerStatus
from kafkalite.workers.time_limits import time_limit

__all__ = ["AttemptFailure", "PoolStatus", "WorkerStatus", "failure_of", "run", "time_limit"]
