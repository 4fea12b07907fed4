"""A store that fills up with unrelated things, and operations whose cost must not depend on them.

The regression tests count the work of each operation at two sizes, and `tests.benchmarks.growth` times it at three.
"""

import itertools
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from typing import Final

import pyarrow as pa

import kafkalite
from kafkalite import Acl, Store, Topic, TopicPartition

A_YEAR: Final = 365 * 86_400
PATIENCE: Final = 60
EVENTS: Final = TopicPartition("events", 0)
START_MS: Final = 1_700_000_000_000

_numbers = itertools.count(1_000_000)


def unique(prefix: str) -> str:
    """Return a name that was not used before. Names with one prefix have the same length."""
    return f"{prefix}-{next(_numbers)}"


def prepare(store: Store) -> None:
    """Create the topics and groups that the operations use."""
    store.topic("events", key_index=True).append(b"first", key=b"key", timestamp_ms=START_MS)
    for name in ("other", "mails"):
        store.topic(name).append(b"first")
    store.admin.alter_offsets("billing", {EVENTS: 0})


# What a store fills up with


def add_topics(store: Store, count: int) -> None:
    for _ in range(count):
        store.topic(unique("account")).append(b"opened")


def add_batches(store: Store, count: int) -> None:
    topic = store.topic("events")
    for _ in range(count):
        topic.append(b"value", key=b"busy")


def add_keys(store: Store, count: int) -> None:
    keys = [unique("key").encode() for _ in range(count)]
    for first in range(0, count, 100):
        batch_keys = keys[first : first + 100]
        store.topic("events").append_many(batch_keys, keys=batch_keys)


def add_groups(store: Store, count: int) -> None:
    """Add groups that have offsets and settings. Every fourth had a member, and as many are share groups."""
    for number in range(count):
        name = unique("group")
        if number % 4 == 0:
            with store.share_group(name, "other") as workers:
                workers.accept(workers.poll(timeout=PATIENCE)[0])
        elif number % 4 == 1:
            with store.consumer_group(name, "other") as group:
                group.poll(timeout=PATIENCE)
            store.admin.alter_group(name, consumer_session_timeout_ms=50_000)
        else:
            store.admin.alter_offsets(name, {TopicPartition("other", 0): 0})


def add_transactional_ids(store: Store, count: int) -> None:
    for _ in range(count):
        _transact(store, unique("id"), "other")


def add_scheduled_records(store: Store, count: int) -> None:
    """Schedule records for a topic that the operations use, and every tenth for a topic of its own."""
    mails = store.topic("mails")
    for number in range(count):
        topic = mails if number % 10 else store.topic(unique("reminders"))
        topic.append(b"later", delay=A_YEAR + number)


def add_acls(store: Store, count: int) -> None:
    """Add ACLs for unrelated topics, and those that still allow the anonymous user everything."""
    acls = [Acl("User:ANONYMOUS", "ALL", "CLUSTER", "kafka-cluster")]
    acls += [Acl("User:ANONYMOUS", "ALL", kind, "*") for kind in ("TOPIC", "GROUP", "TRANSACTIONAL_ID")]
    acls += [Acl("User:ANONYMOUS", "ALL", "TOPIC", unique("acl")) for _ in range(count)]
    store.admin.add_acls(*acls)


FILLERS: Final[dict[str, Callable[[Store, int], None]]] = {
    "topics": add_topics,
    "batches": add_batches,
    "keys": add_keys,
    "groups": add_groups,
    "transactional ids": add_transactional_ids,
    "scheduled records": add_scheduled_records,
    "ACLs": add_acls,
}

# Operations

Operation = Callable[[Store], Callable[[], object]]
"""A function that makes its preparations in a store, and returns the part to measure."""


def _plain(operation: Callable[[Store], object]) -> Operation:
    """Return an operation that needs no preparation."""
    return lambda store: partial(operation, store)


def _on(name: str, operation: Callable[[Topic[bytes, bytes | None]], object]) -> Operation:
    """Return an operation on the topic `name`, which is opened before the measurement."""
    return lambda store: partial(operation, store.topic(name))


def _new_topic(store: Store) -> str:
    name = unique("new")
    store.topic(name).append_many([b"a", b"b"])
    return name


def _transact(store: Store, name: str, topic: str = "mails") -> None:
    with store.producer(transactional_id=name) as producer, producer.transaction() as transaction:
        transaction.send(topic, b"value")


def _send(store: Store) -> None:
    with store.producer() as producer:
        producer.send("events", b"value", key=b"sent").result()


def _read_and_write(store: Store) -> None:
    with store.transaction() as transaction:
        transaction.get("events", b"key")
        transaction.send("events", b"value", key=b"written")


def _consume(store: Store, topic: str, group_id: str = "") -> None:
    with store.consumer_group(group_id or unique("readers"), topic) as group:
        assert group.poll(timeout=PATIENCE)
        group.commit()
        group.lag()
        group.members()


def _work(store: Store, topic: str, group_id: str = "") -> None:
    with store.share_group(group_id or unique("workers"), topic) as workers:
        for record in workers.poll(timeout=PATIENCE):
            workers.accept(record)
        workers.lag()


def _delete_topic(store: Store) -> Callable[[], object]:
    name = _new_topic(store)
    store.admin.alter_offsets("billing", {TopicPartition(name, 0): 1})
    store.topic(name).append(b"later", delay=A_YEAR)
    return partial(store.delete_topic, name)


def _cancel(store: Store) -> Callable[[], object]:
    mails = store.topic("mails")
    scheduled = mails.append(b"later", delay=2 * A_YEAR)
    return partial(mails.cancel, str(scheduled.schedule_id))


def _append_and_delete_key(topic: Topic[bytes, bytes | None]) -> None:
    topic.append(b"value", key=b"gone")
    topic.delete_key(b"gone")


def _read_topic(store: Store) -> Callable[[], object]:
    name = _new_topic(store)
    return lambda: list(store.read([name]))


def _query(store: Store) -> Callable[[], object]:
    name = _new_topic(store)
    return lambda: list(store.sql(f'SELECT count(*) FROM "{name}"'))


def _with_group(use_group: Callable[[Store, str, str], None], operation: Callable[[Store, str], object]) -> Operation:
    """Return an operation on a new group, which `use_group(store, topic, group_id)` joins and leaves beforehand."""

    def prepared(store: Store) -> Callable[[], object]:
        topic = _new_topic(store)
        group_id = unique("finished")
        use_group(store, topic, group_id)
        return partial(operation, store, group_id)

    return prepared


def _change_acls(store: Store) -> None:
    acl = Acl("User:bob", "READ", "TOPIC", unique("acl"))
    store.admin.add_acls(acl)
    store.admin.delete_acls(acl)


OPERATIONS: Final[dict[str, Operation]] = {
    "create a topic": _plain(lambda store: store.topic(unique("new.topic"))),
    "open a topic": _plain(lambda store: store.topic("events").settings),
    "alter a topic": lambda store: partial(store.topic(_new_topic(store)).alter, partitions=2, max_message_bytes=10**6),
    "delete a topic": _delete_topic,
    "delete records": lambda store: partial(store.topic(_new_topic(store)).delete_records, {0: 1}),
    "append": _on("events", lambda topic: topic.append(b"value", key=b"appended")),
    "send": _plain(_send),
    "schedule a record": _on("mails", lambda topic: topic.append(b"later", delay=2 * A_YEAR)),
    "cancel a record": _cancel,
    "count scheduled records": _on("mails", lambda topic: topic.scheduled_count()),
    "look up a key": _on("events", lambda topic: topic.get(b"key")),
    "read a key": _on("events", lambda topic: list(topic.read(key=b"key"))),
    "list keys": _on("events", lambda topic: list(topic.keys(prefix=b"appended"))),
    "read a missing key": _on("events", lambda topic: list(topic.read(key=b"missing"))),
    "tail of a key": _on("events", lambda topic: list(topic.tail(1, key=b"appended"))),
    "delete a key": _on("events", _append_and_delete_key),
    "look up a missing key": _on("events", lambda topic: topic.get(b"missing")),
    "read a topic": _read_topic,
    "append_table": _on("events", lambda topic: topic.append_table(pa.table({"id": ["a"]}), key="id")),
    "tail": _on("events", lambda topic: list(topic.tail(1))),
    "end offsets": _on("events", lambda topic: topic.end_offsets()),
    "offsets for a time": _on("events", lambda topic: topic.offsets_for_time(datetime.now(UTC))),
    "transaction": _plain(_read_and_write),
    "claim a transactional id": _plain(lambda store: _transact(store, unique("claimed"))),
    "join a consumer group": lambda store: partial(_consume, store, _new_topic(store)),
    "join a share group": lambda store: partial(_work, store, _new_topic(store)),
    "describe a group": _with_group(_consume, lambda store, name: store.admin.groups(name)),
    "describe a share group": _with_group(_work, lambda store, name: store.admin.groups(name)),
    "delete a group": _with_group(_consume, lambda store, name: store.admin.delete_group(name)),
    "delete a share group": _with_group(_work, lambda store, name: store.admin.delete_group(name)),
    "alter share offsets": _plain(lambda store: store.admin.alter_share_group_offsets("moved", {EVENTS: 1})),
    "alter offsets": _plain(lambda store: store.admin.alter_offsets("billing", {EVENTS: 1})),
    "configure a group": _plain(lambda store: store.admin.alter_group(unique("g"), consumer_session_timeout_ms=50_000)),
    "store statistics": _plain(lambda store: store.admin.stats()),
    "partition statistics": lambda store: partial(store.admin.partition_stats, _new_topic(store)),
    "store settings": _plain(lambda store: (store.settings, store.admin.cluster_id)),
    "ping": _plain(Store.ping),
    "flush": _plain(Store.flush),
    "change ACLs": _plain(_change_acls),
    "SQL query": _query,
    "connect and append": _plain(lambda store: _connect_and_append(store.location)),
}


def _connect_and_append(location: str) -> None:
    with kafkalite.connect(location) as store:
        store.topic("events").append(b"value", key=b"appended")
