"""The group coordinator: passes members' requests to their groups, and the responses back.

The groups run sequentially in their own thread. A response may come long after its request, triggered by another
member's request or by a deadline. Transactions that have timed out are also aborted here.
"""

import asyncio
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from typing import Any, Final, NamedTuple, TypeVar

from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.groups.admission import Peer
from kafkalite.network.server.groups.classic_events import ClassicResponse, Event, Rebalance
from kafkalite.network.server.groups.classic_groups import ClassicGroups
from kafkalite.network.server.groups.consumer_groups import ConsumerGroups
from kafkalite.network.server.groups.migration import Migration
from kafkalite.network.server.logs.transactions import Transactions
from kafkalite.runtime.log import Outage
from kafkalite.runtime.noop import do_nothing
from kafkalite.storage.engine import Engine
from kafkalite.system.loop.threads import GROUPS, Threads, call_in_loop, outcome

T = TypeVar("T")

TICK_SECONDS: Final = 0.1


class GroupsByProtocol(NamedTuple):
    """The groups of a server, by their protocol."""

    classic: ClassicGroups
    consumer: ConsumerGroups

    def of(self, group_id: str, member_id: str) -> ClassicGroups | ConsumerGroups:
        """Return the groups through which this member commits offsets. A non-member commits as in a classic group."""
        return self.consumer if self.consumer.has_client(group_id, member_id) else self.classic

    def check_commit(
        self, group_id: str, member_id: str, epoch: int, *, is_old: bool = False, is_transactional: bool = False
    ) -> None:
        """Raise `RefusalError` if a commit does not fit its group's type. `is_old` is a version before KIP-848."""
        check_group_id(group_id, may_be_empty=not is_transactional)
        is_known = self.consumer.has_client(group_id, member_id)
        group_type = "Consumer" if is_known else self.classic.type_of(group_id)
        if group_type == "Share" or (group_type is None and epoch >= 0):
            reports_generation = group_type is None and (is_old or is_transactional)
            code = ErrorCode.ILLEGAL_GENERATION if reports_generation else ErrorCode.GROUP_ID_NOT_FOUND
            raise RefusalError(code, f"there is no consumer group {group_id!r}: join it first")

        is_away = group_type == "Consumer" and not is_known and self.consumer.is_away(group_id, member_id)
        if is_old and (is_known or is_away) and not self.consumer.is_classic(group_id, member_id):
            raise RefusalError(
                ErrorCode.UNSUPPORTED_VERSION, "a member with group.protocol=consumer needs version 9 or later"
            )
        if is_away:
            code = ErrorCode.ILLEGAL_GENERATION if is_transactional or is_old else ErrorCode.STALE_MEMBER_EPOCH
            raise RefusalError(code, f"member {member_id} has left group {group_id!r}: join again")


class GroupCoordinator:
    """The groups of a store, for the connections of one event loop."""

    def __init__(
        self,
        engine: Engine,
        threads: Threads,
        settings: Mapping[str, Any],
        transactions: Transactions,
        *,
        is_leading: bool,
    ) -> None:
        self.groups = GroupsByProtocol(
            ClassicGroups(engine, settings["group_initial_rebalance_delay_ms"]),
            ConsumerGroups(engine, settings["group_consumer_session_timeout_ms"]),
        )
        self.migration = Migration(engine, *self.groups)
        """Takes all requests of members, in the groups' thread."""
        if is_leading:
            self.migration.resume()
        self._transactions = transactions
        self._threads = threads
        self._guard = Outage("checking the deadlines of groups and transactions", is_shared=True)
        self._loop = asyncio.get_running_loop()
        self._ticking = self._loop.create_task(self._tick())

    def submit(
        self, group_id: str, event_for: "Callable[[asyncio.Future[Any]], Event]", peer: Peer | None = None
    ) -> "asyncio.Future[Any]":
        """Submit a member's request. Return a future of its response, or of `InvalidGroupIdError`.

        `event_for` creates the event from that future.
        """
        future: asyncio.Future[Any] = self._loop.create_future()
        event = event_for(future)
        self._submit(lambda: self.migration.step(group_id, event, peer), future)
        return future

    async def run(self, work: Callable[[GroupsByProtocol], T]) -> T:
        """Call a function with the groups, in their thread."""
        return await outcome(self._threads.start(lambda: work(self.groups), GROUPS))

    async def rebalance(self, group_id: str) -> bool:
        """Make the clients of a group rejoin. Return whether it has any."""
        if await self.run(lambda groups: groups.consumer.remove_clients(group_id)):
            return True
        self._submit(lambda: self.migration.step(group_id, Rebalance()))
        return await self.run(lambda groups: bool(groups.classic.get(group_id).members))

    async def advance_clock(self, move_clock: Callable[[], object]) -> None:
        """Move the clock, and expire what is due before any member can send another heartbeat."""

        def work() -> list[ClassicResponse]:
            move_clock()
            self.groups.consumer.tick(may_be_late=False)
            return self._tick_all()

        self._submit(work)
        await self.run(do_nothing)

    def close(self) -> None:
        """Stop checking deadlines, and close the groups once their thread has finished its queued work."""
        self._ticking.cancel()
        self._threads.start(self._close_groups, GROUPS)

    def _close_groups(self) -> None:
        self._guard.forget()
        self._transactions.close()
        self.migration.close()
        self.groups.classic.close()
        self.groups.consumer.close()

    async def _tick(self) -> None:
        while True:
            await asyncio.sleep(TICK_SECONDS)
            self._submit(self._tick_all)

    def _tick_all(self) -> list[ClassicResponse]:
        for tick in (self._transactions.tick, self.groups.consumer.tick):
            with self._guard:
                tick()
        with self._guard:
            return self.migration.tick()
        return []

    def _submit(self, work: Callable[[], list[ClassicResponse]], future: "asyncio.Future[Any] | None" = None) -> None:
        """Run this in the groups' thread, then pass the resulting responses to their requests."""
        done = self._threads.start(work, GROUPS)
        done.add_done_callback(lambda done: call_in_loop(self._loop, _resolve, done, future))


def _resolve(done: "Future[list[ClassicResponse]]", future: "asyncio.Future[Any] | None") -> None:
    """Pass the responses of finished work to their requests, or its error to the `future` that submitted it."""
    error = done.exception()
    if error is None:
        for response in done.result():
            request: Any = response.request
            if not request.done():
                request.set_result(response)
    elif future is not None and not future.done():
        future.set_exception(error)
