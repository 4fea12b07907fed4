"""The broker: the state that all connections to a store share.

The event loop must not wait while another thread uses the index, so it checks `Broker.can_read` before it reads.
"""

import asyncio
import itertools
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, Final

from kafkalite import config
from kafkalite.api.store import Store, engine_of
from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.network.protocol.apis.api_versions import ApiVersion
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.cluster_metadata import Replication
from kafkalite.network.server.error_code import RefusalError
from kafkalite.network.server.faults import Faults
from kafkalite.network.server.groups.coordinator import GroupCoordinator
from kafkalite.network.server.groups.share_groups import ShareGroups
from kafkalite.network.server.limits import run_limited
from kafkalite.network.server.logs.commits import Commits
from kafkalite.network.server.logs.leader_epoch import NOT_LEADING
from kafkalite.network.server.logs.partition_log import PartitionLogs
from kafkalite.network.server.logs.topics import ServedTopics
from kafkalite.network.server.monitoring import Counters
from kafkalite.network.server.security.authorizer import Authorizer
from kafkalite.network.server.security.throttle import Throttle
from kafkalite.storage import group_config
from kafkalite.storage.changes import Changes
from kafkalite.storage.index.index import Positions
from kafkalite.system.clock import Deadline
from kafkalite.system.loop.batching import BatchQueue
from kafkalite.system.loop.threads import APPENDS, READS, Threads
from kafkalite.system.loop.waiting import LogWatcher
from kafkalite.system.shared_page import ARMED_MASK
from kafkalite.system.wakeup import Interest

READ_TURNS: Final = 3
"""Event loop iterations that a read waits for the index before a thread waits instead."""
MAX_CHECKED_LOGS: Final = 250
"""The event loop searches the journal for changes for about as long as lookups in this many logs would take."""


@dataclass(eq=False, repr=False)
class Broker:
    """A store as Kafka clients see it. It is created and used in one event loop, by the process that holds SERVER."""

    store: Store
    settings: dict[str, Any]
    api_versions: Sequence[ApiVersion]
    cluster: Replication | None = None
    """The other brokers, if the store is replicated."""

    def __post_init__(self) -> None:
        store = self.store
        settings = self.settings
        cluster = self.cluster
        config.check_server(settings)
        self.group_defaults = config.group_defaults(settings)
        self.config_lock = threading.Lock()
        """Held while a request reads, changes and writes the settings of a topic or a group."""

        self.engine = engine_of(store)
        self.threads = Threads(run_limited)
        self._changes = Changes(self.engine, self.engine.positions())
        self.watch = LogWatcher(lambda: self.engine.wakeup, asyncio.get_running_loop(), self._changed_logs)
        """Wakes the requests that wait for a log to change."""

        self.topics = ServedTopics(store)
        self.authorizer = Authorizer(self.engine, settings["super_users"])
        self.throttle = Throttle(self.authorizer)

        self.logs = PartitionLogs(self.engine, None if cluster is None else cluster.on_damage)
        self.transactions = self.logs.transactions
        self.produce_queue = BatchQueue(self.logs.append_requests, self.threads, APPENDS)
        self.commit_queue = BatchQueue(Commits(self.engine).apply, self.threads, APPENDS)

        is_leading = cluster is None or cluster.is_leading
        self.coordinator = GroupCoordinator(
            self.engine, self.threads, settings, self.transactions, is_leading=is_leading
        )
        self.share_groups = ShareGroups(self.engine, self.threads, self.logs, settings)

        self.advertised = _address(settings["advertised_listeners"])
        """The host and port advertised to clients, or None for the address that they connected to."""
        self.request_count = 0
        self.counters = Counters()
        self.faults = Faults()
        """The failures that a test has asked for."""

        self.engine.prepare_to_write()  # A new era that is due must begin before clients learn the epoch.
        self.leader_epoch = self.engine.positions().era if is_leading else NOT_LEADING
        """The leader epoch of all partitions; see `leader_epoch`."""
        self.cluster_id = store.admin.cluster_id
        self.watch.enter()

    @property
    def is_coordinator(self) -> bool:
        """Whether this broker coordinates all groups and transactions, or none."""
        return self.leader_epoch != NOT_LEADING

    def check_is_coordinator(self) -> None:
        """Raise `RefusalError` unless this broker is the coordinator."""
        if not self.is_coordinator:
            raise RefusalError(
                ErrorCode.NOT_COORDINATOR, "this broker is not the leader: look up the coordinator again"
            )

    def verify_leadership(self) -> None:
        """Block until this broker is known to have all commits that were acknowledged before this call.

        A leader that was paused or cut off may have been replaced. Raises `NotLeaderError`.
        """
        if self.cluster is not None and self.is_coordinator:
            self.cluster.verify_leadership()

    def can_read(self) -> bool:
        """Return whether the event loop can read the index without blocking."""
        return self.engine.can_read_now()

    def _changed_logs(self) -> Collection[int] | None:
        """Return the logs that have changed since the last call, or None if any may have.

        If the index is busy, the changes are left for the next call.
        """
        if not self.can_read():
            return ()
        try:
            # A snapshot also notices scheduled records, and commits whose writer died before it published them.
            return self.engine.read(lambda snapshot: self._changes.take(snapshot.positions, MAX_CHECKED_LOGS))
        except KafkaliteError:  # The waiting requests read the store again, and report the error.
            return None

    async def wait_for_change(
        self, interest: Interest, since: Positions, has_changed: Callable[[], bool | None], deadline: Deadline
    ) -> None:
        """Return when one of the logs may have changed `since`, or the deadline has passed.

        `has_changed` reads the index, and returns None if that is too much work for the event loop. Then, and while the
        index is busy, the journal and the wake-ups decide. If a busy index counted as a change, the idle requests would
        read again and keep it busy for each other.
        """
        calls = itertools.count()

        def check() -> bool:
            # `until` calls this once before it waits, and then after each wake-up.
            is_woken = next(calls) > 0
            if self.can_read():
                is_changed = has_changed()
                if is_changed is not None:
                    return is_changed
            if is_woken:
                return True
            # Before the first wait, look in the journal for a change that no wake-up will report anymore.
            # `interest.flags` has the awaited log ids, reduced with `ARMED_MASK`.
            changed_log_ids = Changes(self.engine, since).peek(self.engine.positions(), MAX_CHECKED_LOGS)
            return changed_log_ids is None or any(log_id & ARMED_MASK in interest.flags for log_id in changed_log_ids)

        await self.watch.until(interest, check, deadline)

    def can_append_now(self) -> bool:
        """Return whether the event loop may try an append itself: it needs no flush, and overtakes no other batch."""
        needs_no_flush = self.cluster is None and self.engine.committer.tail.publishes_at_once
        return needs_no_flush and self.produce_queue.is_idle and self.can_read()

    async def until_readable(self) -> None:
        """Wait until `can_read` is true."""
        for _ in range(READ_TURNS):
            if self.can_read():
                return
            await asyncio.sleep(0)
        while not self.can_read():
            await self.threads.call(self.engine.wait_until_readable, READS)

    async def group_config(self, group_id: str) -> dict[str, Any]:
        """Return a group's configuration, with this server's defaults."""
        await self.until_readable()
        return self.group_defaults | self.engine.read(group_config.overrides, group_id)

    def close(self) -> None:
        """Stop, and wait for the threads to exit: only the holder of SERVER may make their writes."""
        for groups in self.coordinator, self.share_groups:
            with suppress(RuntimeError):  # at exit, threads accept no more work
                groups.close()
        self.watch.leave()
        self.threads.close(waits=True)


def _address(listener: str | None) -> tuple[str, int] | None:
    """Parse an address of the form `host:port`, or Kafka's `PLAINTEXT://host:port`."""
    if listener is None:
        return None
    host, _, port = listener.rpartition("://")[2].rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) < 1 << 16:
        raise ConfigError(f"advertised_listeners={listener!r} is not valid: use host:port, such as example.com:9092")
    return host.strip("[]"), int(port)
