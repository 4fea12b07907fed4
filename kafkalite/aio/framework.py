"""`api.framework` for asyncio."""

from collections.abc import Awaitable, Callable, Sequence

from kafkalite.aio.store import Store
from kafkalite.api.framework import Watch, Write, commit_of
from kafkalite.system.clock import Deadline


async def wait_until(store: Store, watch: Watch, is_ready: Callable[[], Awaitable[bool]], deadline: Deadline) -> None:
    """Like `Watch.wait_until`, without blocking the event loop."""
    context = store._context

    def has_new_commit() -> bool:
        return watch.position() != checked_position

    while not deadline.passed():
        # The position is read first, so that a commit during the check ends the sleep.
        checked_position = await context.run(watch.position)
        if await is_ready():
            return
        await context.wait_until(watch.interest, has_new_commit, deadline)


async def append_atomically_async(store: Store, writes: Sequence[Write], min_free: float) -> None:
    """Like `append_atomically`, with one flush for the commits of all tasks. A cancellation does not stop it."""
    commit = commit_of(store._sync, writes, min_free)
    assert store._shared_commits is not None
    payload_bytes = sum(len(append.batch.payload) for append in commit.appends)
    await store._shared_commits.submit(commit, payload_bytes)
