"""Worker pools: processes that pass the records of a group to a handler.

`ConsumerGroup.run` and `ShareGroup.run` cover most uses. This `run` also reports the pool's status.
"""

try:
    import concurrent.futures.thread  # noqa: F401  (it registers a hook for the exit, which `lifetime` depends on)
except RuntimeError as error:
    error.add_note(
        "A pool cannot start, because the main thread has ended; to keep the pool running, join() its thread."
    )
    raise

from kafkalite.workers.lineage import PoolStatus, WorkerStatus
from kafkalite.workers.pool import run
from kafkalite.workers.time_limits import time_limit

__all__ = ["PoolStatus", "WorkerStatus", "run", "time_limit"]
