"""Commits a few serialized records atomically, at less than half the cost of a `Transaction`.

This is for `kafkalite.tasks`, on a local store. It has the outcomes of a transaction, but no reads, delays, deliveries
or interceptors. Building the commit does no I/O, so an event loop may do that.
"""

from collections.abc import Iterable
from typing import Any

from kafkalite.api.handle import DEFAULT_TIMEOUT
from kafkalite.api.store import Store
from kafkalite.api.topic import Topic
from kafkalite.backend import Commit
from kafkalite.common.operation import Append
from kafkalite.system import lifecycle


def new_commit(store: Store, key: bytes, values: Iterable[tuple[Topic[bytes, Any], bytes]], min_free: float) -> Commit:
    """Return a commit that appends each value to partition 0 of its topic. `min_free` is for `require_free_space`."""
    store._handle.check_writable()

    appends = []
    for topic, value in values:
        _, batch = topic._encoder.encode_one(value, key, 0, (), None, None)
        appends.append(Append(topic._state.log_ids[0], batch, topic._state))

    commit = Commit(appends)
    commit.min_free = min_free
    return commit


@lifecycle.call
def commit_directly(store: Store, commit: Commit) -> None:
    """Store a result of `new_commit`. After an error, it may be stored only if that is `OutcomeUnknownError`."""
    store._handle.writer.commit_transaction(commit, DEFAULT_TIMEOUT)
