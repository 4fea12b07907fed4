"""Worker pools: processes that pass the records of a group to a handler.

`ConsumerGroup.run` and `ShareGroup.run` cover most uses. This `run` also reports the pool's status.

Modules:

    pool             `run`, the entry point
    arguments        checks its arguments
    framework        the internal interface for code that is built on a pool

    supervisor       starts, watches and stops the workers
    lineage          the successive processes of one worker, and the pool's status
    process          the supervisor's handle of one process
    groups           what the supervisor does in each kind of group
    in_flight        the calls that it reads from the seats
    history          what it remembers about unfinished records
    suspects         what follows a crash
    timeouts         what follows a timeout
    control          lets other threads cancel calls
    log_writer       runs the program's log handlers in another thread
    lifetime         ends a pool with its program

    messages         what the supervisor and a worker send each other
    memory           the memory that they share
    recall           returns the records that a worker cannot start
    stacks           describes where a handler hangs

    worker           a worker's startup, lifespan and exit
    supervisor_link  its end of the pipe, and the flags that stop it
    dispatcher       the loop that starts each attempt
    attempt          the records and the outcome of one
    executors        the threads or tasks in which attempts run
    handler          calls the user's function
    returned_work    recognizes work that it has returned instead of doing
    transactions     the transaction of each attempt
    time_limits      a worker's side of time limits
    failures         why an attempt has failed
    reporting        logs failures
    forwarded_logs   passes log records to the supervisor

    work             the interface between the dispatcher and a group
    share_work       implements it for a share group
    consumer_work    implements it for a consumer group
    order            the interface that decides which records may run
    partition_order  one attempt at a time for each partition
    key_order        one attempt at a time for each key
    finished_note    stores the finished records after a committed offset
    crash_marks      finds a record that kills the whole pool
    burst            where a consumer group's burst stops

Terms:

    *supervisor*       The code in the calling process that runs a pool's worker processes. It is no group member.
    *lineage*          The processes that succeed each other as one of the pool's `workers`.
    *lifespan*         The user's function for the startup and the shutdown of each worker.
    *attempt*          Consecutive records of one partition, on one pass through the handler.
    *seat*             A struct in shared memory that shows an attempt's current call of the handler to the supervisor,
                       even after a crash.
    *overdue*          Of such a call: it has exceeded a time limit, for which its worker will be killed.
    *retired*          Of a worker: it takes no more records, because the supervisor is replacing it.
    *verdict*          Which calls are at fault for a kill.
    *suspect*          A record against which at least two crashes count.
    *trial*            The time at the start of a suspect's attempt during which a crash counts only against suspects.
    *turn*             The supervisor's permission to repeat a record that may have crashed a worker.
    *spare delivery*   A share group's extra delivery after a crash in a record's last attempt. It runs alone.
    *crash mark*       Metadata that is committed with a record's offset before it runs. The next commit removes it.
    *lookahead*        The records of a partition that a worker holds in memory, with order by key.
    *record position*  A record's topic, partition and offset.
    *burst*            A pool's work with until="end".

Log id, ends, overtake, lap, confirmed position, in flight and archived are terms of `backend`. Excused is from `local`,
dead letter from `formats`, and unstored send from `api`.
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
