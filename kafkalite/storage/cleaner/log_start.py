"""A log's start: earlier records were removed. A record of log 0 sets it."""

from collections.abc import Mapping, Sequence

from kafkalite.common.operation import Append, Priority
from kafkalite.common.topic_state import TopicState
from kafkalite.storage import catalog
from kafkalite.storage.commit import Trim
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Snapshot


def remove_before(engine: Engine, starts: Mapping[int, int], topic: TopicState | None = None) -> int:
    """Raise the start of these logs to these offsets, unless it is higher already; return how many offsets it passed.

    With `topic`, the topic of these logs, raises `UnknownTopicError` if it was deleted.
    """
    passed = 0

    def decide(snapshot: Snapshot) -> Sequence[Append]:
        nonlocal passed
        transaction = snapshot.lmdb_transaction
        if topic is not None:
            catalog.revalidate(transaction, topic, -1)
        now = {log_id: index.log_bounds(transaction, log_id)[0] for log_id in starts}
        passed = sum(max(0, start - now[log_id]) for log_id, start in starts.items())
        facts = [catalog.start_fact(log_id, start) for log_id, start in starts.items() if start > now[log_id]]
        return catalog.appends_of(facts)

    engine.commit(Trim(decide=decide, priority=Priority.FREEING))
    return passed
