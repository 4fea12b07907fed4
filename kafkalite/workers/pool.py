"""`run`, which checks a pool's arguments and starts its supervisor."""

import math
from collections.abc import Callable
from typing import Any, Final, Literal, Unpack

from kafkalite.api import enclosing
from kafkalite.api.share_group import ShareGroup
from kafkalite.api.topic import Topic
from kafkalite.errors import ConfigError
from kafkalite.system import greenlets, init_process
from kafkalite.workers import time_limits
from kafkalite.workers.arguments import (
    MAX_WORKERS,
    HandlingOptions,
    check_count,
    check_group,
    check_picklable,
    checked_handling,
)
from kafkalite.workers.control import Framework
from kafkalite.workers.groups import AnyGroup, PooledConsumerGroup, PooledShareGroup
from kafkalite.workers.lifetime import Lifetime
from kafkalite.workers.lineage import PoolStatus
from kafkalite.workers.messages import Handling

WATCH_SECONDS: Final = 0.5


def run(
    group: AnyGroup,
    handler: Callable[..., object],
    *,
    workers: int = 1,
    retries: int | None = None,
    on_error: Literal["raise", "skip", "dead_letter"] | None = None,
    dead_letter: "str | Topic[Any, Any] | None" = None,
    watch: Callable[[PoolStatus], object] | None = None,
    watch_seconds: float = WATCH_SECONDS,
    **options: Unpack[HandlingOptions],
) -> PoolStatus:
    """Process a group's records in worker processes, until SIGTERM, Ctrl-C or `group.stop()`.

    Args:
        group: A consumer group or a share group that is not entered. Its `run` describes the errors.
        handler: A module-level function, plain or `async def`, that takes a record.
        workers: The number of processes.
        retries: How many times to retry a record after the handler raises.
        on_error: What to do with a permanently failed record, as in the group's `run`.
        dead_letter: The dead letter topic or its name.
        watch: Called in this thread with the pool's status, periodically and at the end.
        watch_seconds: The interval of those calls.
        **options: `concurrency`, `lifespan`, `backoff`, `job_timeout`, `max_jobs`, `until`, `transactional` and
            `ordering`, as in the group's `run`. With `max_records` and `max_wait`, this is its `run_batches`.
            `until` may also be a function that returns true to stop the pool. It is called about every 0.25 s while
            the pool is idle, and otherwise every 2 s. Each worker calls `begin()` before it imports the handler.
            If `begin` returns a function, that gets the rest of the worker's life as a function to call.

    Returns:
        The final status.
    """
    return run_pool(
        group,
        handler,
        framework=None,
        workers=workers,
        retries=retries,
        on_error=on_error,
        dead_letter=dead_letter,
        watch=watch,
        watch_seconds=watch_seconds,
        **options,
    )


@init_process.terminable()
def run_pool(
    group: AnyGroup,
    handler: Callable[..., object],
    *,
    framework: Framework | None,
    workers: int = 1,
    retries: int | None = None,
    on_error: Literal["raise", "skip", "dead_letter"] | None = None,
    dead_letter: "str | Topic[Any, Any] | None" = None,
    watch: Callable[[PoolStatus], object] | None = None,
    watch_seconds: float = WATCH_SECONDS,
    **options: Unpack[HandlingOptions],
) -> PoolStatus:
    """Like `run`, optionally for a framework."""
    from kafkalite.workers.supervisor import Hooks, Supervisor  # noqa: PLC0415  (each worker imports this module)

    if greenlets.is_patched() or greenlets.is_patched("socket"):
        raise ConfigError(
            "a worker pool cannot run after gevent's monkey patching: patch in the web server's entry point, not in a "
            "module that the pool imports. For concurrent jobs, pass concurrency="
        )
    check_count("workers", workers, MAX_WORKERS)

    enclosing.refuse_write(group._backend, "the work of a pool", "run the pool outside the transaction")

    until = options.get("until")
    with Lifetime(group, is_finite=until is not None) as lifetime:
        handling = checked_handling(handler, **options)
        if framework is not None:
            handling = handling._replace(framework=framework.rules)
        check_group(group, handling)

        pooled: PooledConsumerGroup | PooledShareGroup
        if isinstance(group, ShareGroup):
            pooled = PooledShareGroup(group, handling, retries, on_error, dead_letter)
        else:
            pooled = PooledConsumerGroup(group, handling, retries, on_error, dead_letter)
        pooled.job = pooled.job._replace(max_call_seconds=_max_call_seconds(handling))
        check_picklable(pooled.job)

        if not pooled.prepare(workers, until, lifetime.must_stop):
            return PoolStatus((), is_stopping=True)
        hooks = Hooks(watch, watch_seconds, until, framework)
        status = Supervisor(pooled, workers, hooks, lifetime).run()

        if isinstance(pooled, PooledShareGroup) and until == "end" and not status.is_stopping:
            pooled.warn_of_added_jobs()
        return status


def _max_call_seconds(handling: Handling) -> float:
    if handling.timeout is None:
        return math.inf
    if handling.is_async:
        return handling.timeout + time_limits.CANCEL_SECONDS
    return handling.timeout
