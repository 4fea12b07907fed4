"""A call on a topic first stores the earlier sends of its process that it could notice.

    a direct write                  those to its topic                      `store_sends_before`
    a deletion                      those of its keys                       `store_sends_before`, `store_sends_of_key`
    a scan, SQL                     those to its topic                      `before_read`
    a lookup, a key's history       those of its key                        `before_read`
    a group or a follower           those to its topics, if it can          `try_store_sends`
    a send                          its caller's through other producers    `api.writing.producer_order`

Sends are stuck in a full store. A write then waits for them, and a read raises their error. Deletions and groups must
still work there, because they make room.

A producer's delivery callbacks wait for nothing: each would flush its producer, and hold up the other callbacks.

These functions may block, so never call them under a store's WRITE lock. An event loop first asks `has_sends`.
"""

import copy
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.writing.callbacks import is_in_producer_callback
from kafkalite.api.writing.delivery import BatchSend
from kafkalite.api.writing.unstored_sends import AUTOMATIC_FLUSH_SECONDS, Send, unstored_sends
from kafkalite.backend import calls
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Backend, Commit
from kafkalite.errors import KafkaliteError, KafkaTimeoutError
from kafkalite.formats.records import batch
from kafkalite.system.clock import Deadline

Targets = Mapping[str, set[bytes] | None]
"""By topic name, the keys and schedule ids whose sends a call must follow, or None for all sends."""


def targets_of(commit: Commit) -> Targets:
    """Return the targets of a commit, in those topics that have unstored sends."""
    if not unstored_sends.by_topic:
        return {}

    keys_by_topic: defaultdict[str, list[bytes | None]] = defaultdict(list)
    for append in commit.appends:
        if append.topic is not None and append.topic.name in unstored_sends.by_topic:
            keys_by_topic[append.topic.name] += deleted_keys(append) or [None]
    for expectation in commit.expectations:
        keys_by_topic[expectation.topic.name].append(expectation.key)
    for cancellation in commit.cancellations:
        keys_by_topic[cancellation.topic.name].append(cancellation.schedule_id)

    targets: dict[str, set[bytes] | None] = {}
    for name, keys in keys_by_topic.items():
        targets[name] = None if None in keys else {key for key in keys if key is not None}
    return targets


def deleted_keys(append: Append) -> Sequence[bytes | None]:
    """Return the keys of a batch that is a deletion, and otherwise none."""
    if append.topic is None or not append.topic.is_compacted or append.expected_end is not None:
        return ()

    _, columns = batch.opened(append.batch, with_headers=False)
    if any(value is not None for value in columns.values):
        return ()
    return columns.keys


class EarlierSends:
    """The sends that a call must follow. Only the `store` methods wait, so an event loop may do the rest."""

    def __init__(self, backend: Backend, targets: Targets, is_wanted: Callable[[Send], bool] | None = None) -> None:
        self._backend = backend
        self._targets = targets
        self._is_wanted = is_wanted
        self._sends = self._find()

    def _find(self) -> list[Send]:
        if not self._targets or is_in_producer_callback():
            return []

        # The cluster id also matches if one connection has opened the file, and another reaches it through a server.
        cluster_id = self._backend.admin.cluster_id()
        sends = []
        with unstored_sends.lock:
            for name, keys in self._targets.items():
                for send in list(unstored_sends.by_topic.get(name, ())):
                    if self._is_wanted is not None and not self._is_wanted(send):
                        continue
                    if send.is_abandoned() or send.cluster_id != cluster_id:
                        continue
                    if keys is None or send.may_have_any(keys):
                        sends.append(send)
        return sends

    def _may_have_moved(self) -> bool:
        """With `acks=0`, an asyncio send has its outcome as soon as it is in a batch, which is a newer send."""
        return not all(send.holds_back_groups for send in self._sends)

    def _find_moved(self) -> list[Send]:
        """Return the batches that the sends may have moved to. Later asyncio sends may be waiting for the caller."""
        return [send for send in self._find() if isinstance(send, BatchSend)]

    def are_pending(self) -> bool:
        """Return whether storing the sends may have to wait."""
        return self._may_have_moved() or any(map(unstored_sends.is_pending, self._sends))

    def store(self, deadline: Deadline) -> None:
        """Wait until the sends are stored or have failed. Raises `KafkaTimeoutError`."""
        late_send = unstored_sends.wait_for_outcomes(self._sends, deadline)
        if late_send is None and self._may_have_moved():
            late_send = unstored_sends.wait_for_outcomes(self._find_moved(), deadline)

        if late_send is not None:
            raise KafkaTimeoutError(
                f"nothing was written, because an earlier send to {late_send.destination} is not stored yet, and must "
                "not be overtaken: check whether that store is full or unreachable, and try again"
            )

    def store_without_retries(self, deadline: Deadline) -> None:
        """Store the sends, or raise the first error that prevents it."""
        _store_without_retries(self._sends, deadline)
        if self._may_have_moved():
            _store_without_retries(self._find_moved(), deadline)

    def advance(self, deadline: Deadline) -> KafkaliteError | None:
        """Make one attempt to store the first send that has no outcome. Return its retriable error, if any."""
        for send in self._sends:
            if unstored_sends.is_pending(send):
                return send.wait(deadline)
        return None


def _store_without_retries(sends: Sequence[Send], deadline: Deadline) -> None:
    # All sends stop lingering before the first wait, so that they can share a commit.
    for send in sends:
        send.stop_lingering()

    for send in sends:
        while unstored_sends.is_pending(send):
            error = calls.within(deadline, send.wait, deadline)
            if not unstored_sends.is_pending(send):
                break
            if error is not None:
                raise _error_for_read(error, send) from error
            if deadline.passed():
                raise KafkaTimeoutError(
                    f"nothing was read, because an earlier send to {send.destination} is not stored yet: check whether "
                    "that store is slow or unreachable, and try again"
                )

        if isinstance(send.error, KafkaliteError):
            raise _error_for_read(send.error, send) from send.error


def _error_for_read(error: KafkaliteError, send: Send) -> KafkaliteError:
    """Return a copy of a send's error. The original belongs to its delivery, and other reads may raise it too."""
    copied_error = copy.copy(error)
    note = f"Nothing was read, because an earlier send to {send.destination} could not be stored."
    copied_error.__notes__ = [*getattr(error, "__notes__", ()), note]
    return copied_error


def store_sends_before(backend: Backend, commit: Commit, deadline: Deadline) -> None:
    """Store the sends that a commit must follow."""
    if unstored_sends.by_topic:
        EarlierSends(backend, targets_of(commit)).store(deadline)


def store_sends_of_key(backend: Backend, topic_name: str, key: bytes) -> None:
    """Store the sends that the deletion of a key must follow."""
    if topic_name in unstored_sends.by_topic:
        EarlierSends(backend, {topic_name: {key}}).store(Deadline(DEFAULT_TIMEOUT))


def before_read(backend: Backend, topic_name: str, key: bytes | None = None) -> None:
    """Store the earlier sends to a topic, or those of one serialized key. If that fails, raise their error."""
    if topic_name in unstored_sends.by_topic:
        earlier_sends = EarlierSends(backend, {topic_name: None if key is None else {key}})
        earlier_sends.store_without_retries(Deadline(min(DEFAULT_TIMEOUT, calls.allowance())))


def try_store_sends(backend: Backend, topic_names: Iterable[str], timeout: float | None = None) -> None:
    """Store the earlier sends to these topics, for a group or a follower. Those that cannot be stored are left.

    `timeout` is that of the caller's own wait. Even a timeout of 0 allows `calls.GRACE_SECONDS` for the commit.
    """
    if not unstored_sends.by_topic:
        return

    seconds = min(AUTOMATIC_FLUSH_SECONDS, calls.allowance())
    if timeout is not None:
        seconds = min(seconds, max(timeout, calls.GRACE_SECONDS))
    deadline = Deadline(seconds)
    for name in topic_names:
        if name in unstored_sends.by_topic:
            with suppress(KafkaliteError):
                EarlierSends(backend, {name: None}).store_without_retries(deadline)


def has_sends(backend: Backend, topic_names: Iterable[str], key: bytes | None = None) -> bool:
    """Return whether `before_read` or `try_store_sends` would have to wait. This does not wait itself."""
    if not unstored_sends.by_topic:
        return False

    keys = None if key is None else {key}
    targets = {name: keys for name in topic_names if name in unstored_sends.by_topic}
    return EarlierSends(backend, targets).are_pending()
