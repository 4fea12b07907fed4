"""Changes to the catalog: creating, altering and deleting topics, and altering the store. Each is one commit."""

from collections.abc import Mapping
from typing import Any

from kafkalite import config
from kafkalite.common.operation import Append, Priority
from kafkalite.common.topic_state import TopicState, check_name
from kafkalite.errors import InvalidPartitionsError, UnknownTopicError, UnsupportedError
from kafkalite.storage import catalog
from kafkalite.storage.commit import Decide
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.snapshot import Change, Snapshot, WritableSnapshot
from kafkalite.system.shared_page import ARMED_MASK


def create_topic(engine: Engine, name: str, partitions: int | None, settings: Mapping[str, Any]) -> TopicState:
    """Create a topic, or return the one that another process has just created.

    With `partitions=None` it has one, until `choose_partitions` is called.
    """

    def decide(snapshot: Snapshot) -> list[Append]:
        if snapshot.topic(name) is not None:
            return []
        count = partitions or 1
        first, next_log = new_logs(snapshot, engine, name, count)
        fact = catalog.topic_fact(name, [[first, count]], settings, is_unchosen=partitions is None)
        return catalog.appends_of([fact, next_log])

    check_name(name)
    engine.decide(decide)
    return engine.topic(name)


def alter_topic(
    engine: Engine,
    topic: TopicState,
    settings: Mapping[str, Any],
    partitions: int | None = None,
    also: Change = lambda _: None,
) -> None:
    """Change a topic's settings, and raise its number of partitions to `partitions`. None resets a setting.

    `also` is called in the same transaction. Raises `UnknownTopicError`, `InvalidPartitionsError`.
    """

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        catalog.revalidate(snapshot.lmdb_transaction, topic, -1)
        snapshot.write(also)
        if partitions is None:
            return _changed(snapshot, engine, topic, 0, settings, is_unchosen=topic.is_unchosen)
        added = topic.partitions_to_add(partitions)
        if (topic.settings | dict(settings))["key_index"] and _has_records(snapshot, topic):
            raise InvalidPartitionsError(
                f"topic {topic.name!r} has a key index, and with {partitions} partitions its keys would map to "
                "different partitions: use kafkalite.repartition() to move them"
            )
        return _changed(snapshot, engine, topic, added, settings)

    engine.decide(decide, priority=Priority.FREEING)
    engine.current(topic)
    if partitions is not None:
        engine.wakeup.notify(topic.log_ids[:1])  # readers of the whole topic wait for this log


def choose_partitions(engine: Engine, topic: TopicState, partitions: int) -> None:
    """Set the partition count of an empty topic, unless a caller has chosen one before.

    The first call decides, in whichever process. Raises `UnknownTopicError`.
    """

    def decide(snapshot: Snapshot) -> list[Append]:
        catalog.revalidate(snapshot.lmdb_transaction, topic, -1)
        if not topic.is_unchosen or (partitions > 1 and snapshot.log_end_offset(topic.log_ids[0])):
            return []
        return _changed(snapshot, engine, topic, partitions - 1, {})

    if topic.is_unchosen:
        engine.decide(decide)
        engine.current(topic)
        engine.wakeup.notify(topic.log_ids[:1])  # as above


def delete_topic(engine: Engine, name: str, also: Decide | None = None) -> None:
    """Delete a topic. The cleaner frees its space later. Raises `UnknownTopicError`.

    The records that `also` returns are appended in the same commit.
    """

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        if snapshot.topic(name) is None:
            raise UnknownTopicError(
                f"there is no topic {name!r} in {engine.place.path}: store.topics() lists all topics"
            )
        return [*catalog.appends_of([(("topic", name), None)]), *(also(snapshot) if also else ())]

    log_ids = engine.topic(name).log_ids
    engine.decide(decide, priority=Priority.FREEING)
    engine.wakeup.notify(log_ids[: ARMED_MASK + 1])  # wake its readers, which then learn of it


def alter_store(engine: Engine, settings: Mapping[str, Any]) -> None:
    """Change the store's settings. A change to `durability="commit"` first flushes everything."""

    def decide(snapshot: Snapshot) -> list[Append]:
        stored = index.fact(snapshot.lmdb_transaction, "store") or {}
        return catalog.appends_of([(("store",), stored | dict(settings))])

    if engine.replica.id and settings.get("durability", "commit") != "commit":
        raise UnsupportedError(
            f"{engine.place.path} is replicated, which needs durability='commit': the other replicas rely on this "
            "one's data being on disk"
        )
    if settings.get("durability") == "commit":
        engine.flush()
    engine.decide(decide, priority=Priority.FREEING)
    if settings.get("durability") == "commit":
        engine.flush()


def _changed(
    snapshot: Snapshot,
    engine: Engine,
    topic: TopicState,
    added: int,
    settings: Mapping[str, Any],
    *,
    is_unchosen: bool = False,
) -> list[Append]:
    """Return the records that change a topic's settings, and add `added` partitions."""
    extents, grown, facts = topic.extents, topic.earlier_end_offsets, []
    if added:
        first, fact = new_logs(snapshot, engine, topic.name, added)
        extents, facts = catalog.extended(extents, first, added), [fact]
        if topic.added_start_offset:
            facts += [catalog.start_fact(one, topic.added_start_offset) for one in range(first, first + added)]
        if _has_records(snapshot, topic):  # a repartition orders the records of a key by these
            grown = [*grown, [snapshot.log_end_offset(one) for one in topic.log_ids]][-catalog.MAX_GROWN :]
    merged = config.changed(topic.overrides, settings)
    fact = catalog.topic_fact(
        topic.name, extents, merged, topic, is_unchosen=is_unchosen, grown=grown, added_start=topic.added_start_offset
    )
    return catalog.appends_of([fact, *facts])


def new_logs(snapshot: Snapshot, engine: Engine, name: str, count: int) -> tuple[int, catalog.Fact]:
    """Return the first of `count` unused log ids, and the record that marks them as used."""
    first = index.fact(snapshot.lmdb_transaction, "next_log") or catalog.FIRST_USER_LOG
    if first + count > catalog.LOG_ID_LIMIT:
        raise UnsupportedError(
            f"{engine.place.path} has no {count} log ids left for topic {name!r}: it has allocated {first} of "
            f"{catalog.LOG_ID_LIMIT}, and never reuses one; copy its topics to a new store"
        )
    return first, (("next_log",), first + count)


def _has_records(snapshot: Snapshot, topic: TopicState) -> bool:
    return any(snapshot.log_end_offset(one) > snapshot.log_start_offset(one) for one in topic.log_ids)
