"""Removing a log's first records, by raising its log start offset. A record of log 0, the catalog, sets that."""

from collections.abc import Mapping, Sequence

from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.topic_state import TopicState
from kafkalite.storage import catalog
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.operations import Trim
from kafkalite.storage.snapshot import Snapshot


def remove_before(engine: Engine, starts: Mapping[int, int], topic: TopicState | None = None) -> int:
    """Raise the start offsets of logs, given by log id; return by how many offsets they have risen in total.

    A start that is higher already stays. With `topic`, the topic of these logs, raises `UnknownTopicError` if it was
    deleted.
    """
    removed_count = 0

    def decide(snapshot: Snapshot) -> Sequence[Append]:
        nonlocal removed_count
        transaction = snapshot.lmdb_transaction
        if topic is not None:
            catalog.revalidate(transaction, topic, catalog.NO_VERSION)

        removed_count = 0  # The commit may call this function more than once.
        facts = []
        for log_id, new_start in starts.items():
            old_start, _ = index.log_bounds(transaction, log_id)
            if new_start > old_start:
                removed_count += new_start - old_start
                facts.append(catalog.start_fact(log_id, new_start))
        return catalog.appends_of(facts)

    # The commit calls `decide` under the lock of all appends. A `Trim` wakes no readers, and `FREEING` lets it use the
    # reserve of a full store.
    engine.commit(Trim(decide=decide, priority=Priority.FREEING))
    return removed_count
