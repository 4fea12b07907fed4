"""The records that create, alter and delete topics. Each function runs under the write lock, in `Engine.decide`."""

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from kafkalite import config
from kafkalite.common.operation import Append
from kafkalite.common.topic_state import TopicState
from kafkalite.errors import InvalidPartitionsError, UnknownTopicError, UnsupportedError
from kafkalite.formats.records.envelope import MAX_BATCH_RECORDS
from kafkalite.storage import catalog, index
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.snapshot import Snapshot


def create_topic(
    snapshot: Snapshot, path: Path, name: str, partitions: int | None, settings: Mapping[str, Any]
) -> list[Append]:
    """Create a topic, unless it exists. `path` names the store in errors."""
    if snapshot.topic(name) is not None:
        return []
    count = partitions or 1
    first, next_log = new_logs(snapshot, path, name, count)
    return _appends(catalog.topic_fact(name, [[first, count]], settings, is_unchosen=partitions is None), next_log)


def alter_topic(
    snapshot: Snapshot, path: Path, topic: TopicState, settings: Mapping[str, Any], partitions: int | None
) -> list[Append]:
    """Change the settings of an up-to-date topic, and raise its number of partitions to `partitions`.

    None returns a setting to its default.
    """
    if partitions is None:
        return _changed(snapshot, path, topic, 0, settings, is_unchosen=topic.is_unchosen)
    added = topic.missing(partitions)
    if (topic.settings | dict(settings))["key_index"] and _has_records(snapshot, topic):
        raise InvalidPartitionsError(
            f"topic {topic.name!r} has a key index, and with {partitions} partitions its keys would map to different "
            f"partitions: use kafkalite.repartition() to move them"
        )
    return _changed(snapshot, path, topic, added, settings)


def choose_partitions(snapshot: Snapshot, path: Path, topic: TopicState, partitions: int) -> list[Append]:
    """Set the number of partitions of an empty topic, unless it was chosen before."""
    catalog.revalidate(snapshot.lmdb_transaction, topic, -1)
    if not topic.is_unchosen or (partitions > 1 and snapshot.log_end_offset(topic.log_ids[0])):
        return []
    return _changed(snapshot, path, topic, partitions - 1, {})


def delete_topic(snapshot: Snapshot, path: Path, name: str) -> list[Append]:
    """Delete a topic."""
    if snapshot.topic(name) is None:
        raise UnknownTopicError(f"there is no topic {name!r} in {path}: store.topics() lists all topics")
    return _appends((("topic", name), None))


def alter_store(snapshot: Snapshot, settings: Mapping[str, Any]) -> list[Append]:
    """Change the store's settings."""
    return _appends((("store",), (index.fact(snapshot.lmdb_transaction, "store") or {}) | dict(settings)))


def _changed(
    snapshot: Snapshot,
    path: Path,
    topic: TopicState,
    added: int,
    settings: Mapping[str, Any],
    *,
    is_unchosen: bool = False,
) -> list[Append]:
    """Return the records that change a topic's settings, and add `added` partitions."""
    extents, grown, facts = topic.extents, topic.earlier_end_offsets, []
    if added:
        first, fact = new_logs(snapshot, path, topic.name, added)
        extents, facts = catalog.extended(extents, first, added), [fact]
        if topic.added_start_offset:
            facts += [catalog.start_fact(one, topic.added_start_offset) for one in range(first, first + added)]
        if _has_records(snapshot, topic):  # a repartition orders the records of a key by these
            grown = [*grown, [snapshot.log_end_offset(one) for one in topic.log_ids]][-catalog.MAX_GROWN :]
    merged = config.changed(topic.overrides, settings)
    fact = catalog.topic_fact(
        topic.name, extents, merged, topic, is_unchosen=is_unchosen, grown=grown, added_start=topic.added_start_offset
    )
    return _appends(fact, *facts)


def new_logs(snapshot: Snapshot, path: Path, name: str, count: int) -> tuple[int, catalog.Fact]:
    """Return the first of `count` unused log ids, and the record that marks them as used."""
    first = index.fact(snapshot.lmdb_transaction, "next_log") or catalog.FIRST_USER_LOG
    if first + count > catalog.LOG_ID_LIMIT:
        raise UnsupportedError(
            f"{path} has no {count} log ids left for topic {name!r}: it has allocated {first} of "
            f"{catalog.LOG_ID_LIMIT}, and never reuses one; copy its topics to a new store"
        )
    return first, (("next_log",), first + count)


def _has_records(snapshot: Snapshot, topic: TopicState) -> bool:
    return any(snapshot.log_end_offset(one) > snapshot.log_start_offset(one) for one in topic.log_ids)


def _appends(*facts: catalog.Fact) -> list[Append]:
    firsts = range(0, len(facts), MAX_BATCH_RECORDS)
    return [Append(CATALOG_LOG, catalog.batch_of(facts[first : first + MAX_BATCH_RECORDS])) for first in firsts]
