"""`api.watch` for asyncio."""

from collections.abc import Awaitable, Callable

from kafkalite.aio.store import Store
from kafkalite.api.watch import Watch
from kafkalite.system.clock import Deadline


async def wait_until(store: Store, watch: Watch, is_ready: Callable[[], Awaitable[bool]], deadline: Deadline) -> None:
    """Like `Watch.wait_until`, without blocking the event loop."""
    context = store._context

    def has_new_commit() -> bool:
        return watch.position() != checked_position

    while not deadline.passed():
        # The position is read first, so that a commit during the check ends the sleep.
        checked_position = await context.look_up(watch.position)
        if await is_ready():
            return
        await context.wait_until(watch.interest, has_new_commit, deadline)
