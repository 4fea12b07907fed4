"""The calls that a member of either kind of group makes to its blocking twin: it joins, takes records, and leaves."""

from collections.abc import Callable
from functools import partial

from kafkalite.aio.call_queue import CANCELLED, CallQueue
from kafkalite.aio.context import Context
from kafkalite.api.groups.closer import Closer
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.threads import COMMITS, outcome
from kafkalite.system.loop.waiting import NothingYet


class MemberQueue(CallQueue):
    """The `CallQueue` of a group member."""

    def __init__(self, context: Context, group_id: str, name: str, pool: str = COMMITS) -> None:
        super().__init__(context, name, pool)
        self.closer = Closer(group_id, self.current_task)
        """Records which task closed the member. The requests of other tasks then end as if no records were left."""

    async def join(self, join: Callable[[], object], leave: Callable[[], object]) -> None:
        """Call `join` in a thread. If the task is canceled, `leave` follows, because `__aexit__` will not be called."""
        self._context.check_open()
        self.closer.reset()
        try:
            await self.call(join, is_exclusive=True)
        except CANCELLED:
            self.begin_if_open(leave)
            raise

    async def leave(self, leave: Callable[[], object], stop: Callable[[], None]) -> None:
        """Call `leave` in a thread, and `stop` if another task is in the middle of a request for records."""
        if self.is_closed:
            return  # The store is being closed, which also leaves the group.
        leaving = self.begin(leave, is_exclusive=True)

        # End another task's loop quietly. If the whole store is closing, that loop raises `ClosedError` instead.
        if not self._context.is_closed:
            self.closer.record()
            if self.task_guard.is_in_use:
                stop()
        await outcome(leaving)

    async def take[T](
        self, take: Callable[[float | None], T], timeout: float | None, put_back: Callable[[], object]
    ) -> T | None:
        """Return the result of `take(seconds_left)`, or None if another task closes the member.

        While it raises `NothingYet`, wait in the loop and call it again. If the task is canceled, `put_back` runs next,
        because no task received the records.
        """
        deadline = Deadline(timeout)
        callback = self._current_callback()
        task_guard = self.task_guard if callback is None else callback.task_guard

        with self.closer, task_guard:
            while True:
                self._context.check_open()
                self.closer.check_open()  # The call would wait until another task's `close` has finished.
                try:
                    records = await self.call(partial(take, deadline.timeout()), is_exclusive=True)
                except CANCELLED:
                    self.begin_if_open(put_back)
                    raise
                except NothingYet as nothing_yet:
                    awaited = (nothing_yet.interest, nothing_yet.ready, nothing_yet.deadline)
                else:
                    self.closer.check_open()  # After a `close`, these records go to other members.
                    return records

                # A connection has no logs to watch. There, the call itself has already waited for a moment.
                if not self._context.is_remote:
                    await self._context.wait_until(*awaited, self._pool)
        return None
