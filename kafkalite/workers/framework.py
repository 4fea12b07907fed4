"""The internal interface to pools, for a framework that stores the state of its jobs. It can change without notice.

Usually a pool accounts for each attempt: it runs the interceptors, waits for the handler's sends, and counts a timeout
as a delivery. If `run_pool` gets a `Framework` for a share group, a record only wakes the handler, which does all that
itself. The pool tells the framework just what a handler cannot know: why its worker is killed.

The framework's own threads reach the workers through a `PoolControl`. The other names are the pool's own building
blocks for an attempt, with which the handler calls the user's code by the same rules.
"""

from kafkalite.api.writing.unstored_sends import temporary_barrier
from kafkalite.workers.control import Framework, PoolControl, RunningJob
from kafkalite.workers.failures import AttemptFailure, PoolFailure, failure_of
from kafkalite.workers.messages import FrameworkRules
from kafkalite.workers.pool import run_pool
from kafkalite.workers.returned_work import FUTURES, discard_returned_work, is_lazy_iterator
from kafkalite.workers.time_limits import Overdue, await_in_loop, cancelable, is_crash_excused, is_pool_stopping

__all__ = [
    "FUTURES",
    "AttemptFailure",
    "Framework",
    "FrameworkRules",
    "Overdue",
    "PoolControl",
    "PoolFailure",
    "RunningJob",
    "await_in_loop",
    "cancelable",
    "discard_returned_work",
    "failure_of",
    "is_crash_excused",
    "is_lazy_iterator",
    "is_pool_stopping",
    "run_pool",
    "temporary_barrier",
]
