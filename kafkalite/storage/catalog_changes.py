"""Changes to the catalog: creating, altering and deleting topics, and altering the store. Each is one commit.

Each change passes a function to `Engine.decide`, which calls it under the write lock, and commits the facts that it
returns. So no other process can come between a check and the change that depends on it. Deletions and changes of
settings have the priority FREEING, because they must work in a full store.

A `TopicState` is this process's cached description of a topic. `catalog.revalidate` and `Engine.current` both update it
in place: the first so that a change starts from the stored topic, the second so that the caller sees the result.
With `NO_VERSION`, the first does not mark the state as up to date, so its next user reads it again.
"""

from collections.abc import Mapping
from typing import Any

from kafkalite import config
from kafkalite.backend.operation import Append, Priority
from kafkalite.backend.topic_state import TopicState, check_name, has_fixed_key_partitions
from kafkalite.errors import InvalidPartitionsError, UnknownTopicError, UnsupportedError
from kafkalite.storage import catalog
from kafkalite.storage.engine import Engine
from kafkalite.storage.index import index
from kafkalite.storage.operations import Decide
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
        first_log, next_log_fact = new_logs(snapshot, engine, name, count)
        topic_fact = catalog.topic_fact(name, [[first_log, count]], settings, is_unchosen=partitions is None)
        facts = [topic_fact, next_log_fact]
        if first_log == catalog.FIRST_USER_LOG:
            # This is the store's first topic, so `old_defaults` has nothing to lift.
            facts.append((catalog.KEEPS_FAILURES, True))
        return catalog.appends_of(facts)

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

    `also` changes the index in the same transaction. With it, a new key index gets its last entries at the moment when
    `key_index` is turned on. Raises `UnknownTopicError`, `InvalidPartitionsError`.
    """

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        catalog.revalidate(snapshot.lmdb_transaction, topic, catalog.NO_VERSION)
        snapshot.write(also)
        new_settings = config.defaults("topic") | config.normalized(config.changed(topic.overrides, settings))
        _refuse_compaction_of_spread_keys(snapshot, topic, new_settings)
        if partitions is None:
            return _topic_change_appends(snapshot, engine, topic, 0, settings, is_unchosen=topic.is_unchosen)

        added = topic.partitions_to_add(partitions)
        if has_fixed_key_partitions(new_settings) and _has_records(snapshot, topic):
            reason = "has a key index" if new_settings["key_index"] else "is compacted"
            raise InvalidPartitionsError(
                f"topic {topic.name!r} {reason}, and with {partitions} partitions its keys would map to "
                "different partitions: use kafkalite.repartition() to move them"
            )
        return _topic_change_appends(snapshot, engine, topic, added, settings)

    engine.decide(decide, priority=Priority.FREEING)
    engine.current(topic)
    if partitions is not None:
        _notify_of_new_partitions(engine, topic)


def _refuse_compaction_of_spread_keys(snapshot: Snapshot, topic: TopicState, new_settings: Mapping[str, Any]) -> None:
    """Raise `InvalidPartitionsError` if a topic becomes compacted, and tombstones could miss their keys' values."""
    is_newly_compacted = (
        "compact" in new_settings["cleanup_policy"] and "compact" not in topic.settings["cleanup_policy"]
    )
    has_grown = bool(topic.earlier_end_offsets) and _has_records(snapshot, topic)
    if is_newly_compacted and has_grown and has_fixed_key_partitions(new_settings):
        raise InvalidPartitionsError(
            f"topic {topic.name!r} got more partitions while it had records, so tombstones would miss the older values "
            "of their keys: first move those with kafkalite.repartition(), or pass key_partitioning='any'"
        )


def choose_partitions(engine: Engine, topic: TopicState, partitions: int) -> None:
    """Set the partition count of an empty topic, unless a caller has chosen one before.

    The first call decides, in whichever process. Raises `UnknownTopicError`.
    """

    def decide(snapshot: Snapshot) -> list[Append]:
        catalog.revalidate(snapshot.lmdb_transaction, topic, catalog.NO_VERSION)
        if not topic.is_unchosen:
            return []
        if partitions > 1 and snapshot.log_end_offset(topic.log_ids[0]) > 0:
            # Records have been appended to the only partition, so the topic keeps its count.
            return []
        return _topic_change_appends(snapshot, engine, topic, partitions - 1, {})

    if topic.is_unchosen:
        engine.decide(decide)
        engine.current(topic)
        _notify_of_new_partitions(engine, topic)


def _notify_of_new_partitions(engine: Engine, topic: TopicState) -> None:
    """Wake the readers of a whole topic. They all wait for its first partition, among others."""
    engine.wakeup.notify(topic.log_ids[:1])


def delete_topic(engine: Engine, name: str, also: Decide | None = None) -> None:
    """Delete a topic. The cleaner frees its space later. Raises `UnknownTopicError`.

    The records that `also` returns are appended in the same commit.
    """

    def decide(snapshot: WritableSnapshot) -> list[Append]:
        if snapshot.topic(name) is None:
            raise UnknownTopicError(
                f"there is no topic {name!r} in {engine.place.path}: store.topics() lists all topics"
            )

        appends = catalog.appends_of([(("topic", name), None)])
        if also is not None:
            appends.extend(also(snapshot))
        return appends

    log_ids = engine.topic(name).log_ids
    engine.decide(decide, priority=Priority.FREEING)

    # The topic's readers learn of the deletion when they wake. All logs share `ARMED_MASK + 1` wake-up flags.
    engine.wakeup.notify(log_ids[: ARMED_MASK + 1])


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

    becomes_durable = settings.get("durability") == "commit"
    if becomes_durable:
        engine.flush()
    engine.decide(decide, priority=Priority.FREEING)
    if becomes_durable:
        # The change itself, and any commit just before it, was still made with the old durability.
        engine.flush()


def _topic_change_appends(
    snapshot: Snapshot,
    engine: Engine,
    topic: TopicState,
    added: int,
    settings: Mapping[str, Any],
    *,
    is_unchosen: bool = False,
) -> list[Append]:
    """Return the records that change a topic's settings, and add `added` partitions."""
    log_ranges = topic.log_ranges
    grown = topic.earlier_end_offsets
    log_facts = []
    if added:
        first_log, next_log_fact = new_logs(snapshot, engine, topic.name, added)
        log_ranges = catalog.extended(log_ranges, first_log, added)
        log_facts.append(next_log_fact)

        # If a repartition has removed partitions, new ones start above offset 0, so that no offset is used twice.
        if topic.added_start_offset:
            new_log_ids = range(first_log, first_log + added)
            log_facts += [catalog.start_fact(log_id, topic.added_start_offset) for log_id in new_log_ids]

        # Keys now map to other partitions. A repartition needs these end offsets to order the records of a key.
        if _has_records(snapshot, topic):
            end_offsets = [snapshot.log_end_offset(log_id) for log_id in topic.log_ids]
            grown = [*grown, end_offsets][-catalog.MAX_GROWN :]

    overrides = config.changed(topic.overrides, settings)
    topic_fact = catalog.topic_fact(
        topic.name,
        log_ranges,
        overrides,
        topic,
        is_unchosen=is_unchosen,
        grown=grown,
        added_start=topic.added_start_offset,
    )
    return catalog.appends_of([topic_fact, *log_facts])


def new_logs(snapshot: Snapshot, engine: Engine, name: str, count: int) -> tuple[int, catalog.Fact]:
    """Return the first of `count` unused log ids, and the record that marks them as used."""
    first = index.fact(snapshot.lmdb_transaction, "next_log") or catalog.FIRST_USER_LOG
    if first + count > catalog.LOG_ID_LIMIT:
        raise UnsupportedError(
            f"{engine.place.path} has too few log ids left for topic {name!r}, which needs {count}, one for each new "
            f"partition: the store has allocated {first} of {catalog.LOG_ID_LIMIT}, and never reuses one; copy its "
            "topics to a new store"
        )

    next_log_fact = (("next_log",), first + count)
    return first, next_log_fact


def _has_records(snapshot: Snapshot, topic: TopicState) -> bool:
    return any(snapshot.log_end_offset(log_id) > snapshot.log_start_offset(log_id) for log_id in topic.log_ids)
