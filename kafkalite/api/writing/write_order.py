"""Keeps a direct write after its process's earlier sends to the same topic.

The write first stores those sends. A write that only deletes, with tombstones for a compacted topic or by removing a
key or a scheduled record, must work in a full store, where sends are stuck, so it waits only for the sends of its own
keys.

A producer's delivery callbacks wait for nothing: each would flush its producer, and hold up the other callbacks.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.writing.callbacks import is_in_producer_callback
from kafkalite.api.writing.unstored_sends import Send, unstored_sends
from kafkalite.backend.operation import Append
from kafkalite.backend.protocols import Backend, Commit
from kafkalite.errors import KafkaTimeoutError
from kafkalite.formats.records import batch
from kafkalite.system.clock import Deadline

Targets = Mapping[str, set[bytes] | None]
"""By topic name, the keys and schedule ids whose sends a write must follow, or None for all sends."""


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
    """The sends that a write must follow. Only `store` waits, so an event loop may do the rest."""

    def __init__(self, backend: Backend, targets: Targets) -> None:
        self._backend = backend
        self._targets = targets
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
                    if send.is_abandoned() or send.cluster_id != cluster_id:
                        continue
                    if keys is None or send.may_have_any(keys):
                        sends.append(send)
        return sends

    def _may_have_moved(self) -> bool:
        """With `acks=0`, an asyncio send has its outcome as soon as it is in a batch, which is a newer send."""
        return not all(send.holds_back_groups for send in self._sends)

    def are_pending(self) -> bool:
        """Return whether `store` may have to wait."""
        return self._may_have_moved() or any(map(unstored_sends.is_pending, self._sends))

    def store(self, deadline: Deadline) -> None:
        """Wait until the sends are stored or have failed. Raises `KafkaTimeoutError`."""
        late_send = unstored_sends.wait_for_outcomes(self._sends, deadline)
        if late_send is None and self._may_have_moved():
            late_send = unstored_sends.wait_for_outcomes(self._find(), deadline)

        if late_send is not None:
            raise KafkaTimeoutError(
                f"nothing was written, because an earlier send to {late_send.destination} is not stored yet, and must "
                "not be overtaken: check whether that store is full or unreachable, and try again"
            )


def store_sends_before(backend: Backend, commit: Commit, deadline: Deadline) -> None:
    """Store the sends that a commit must follow."""
    if unstored_sends.by_topic:
        EarlierSends(backend, targets_of(commit)).store(deadline)


def store_sends_of_key(backend: Backend, topic_name: str, key: bytes) -> None:
    """Store the earlier sends of one key."""
    if topic_name in unstored_sends.by_topic:
        EarlierSends(backend, {topic_name: {key}}).store(Deadline(DEFAULT_TIMEOUT))
