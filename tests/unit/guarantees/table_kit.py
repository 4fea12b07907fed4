"""What each public method and property promises. A new one needs a row here.

The rules come from `docs/guarantees.md` and the reference, and never from the product's own table.
"""

import csv
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from enum import Enum, Flag, auto
from operator import attrgetter
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl, GroupMetadata, aio
from kafkalite.errors import ForkedError
from tests.unit.guarantees.kit import KEY, NEIGHBOR_KEY, OTHER_KEY, VALUE, Scene, Site

CLASS_NAMES = (
    "Store",
    "Topic",
    "Producer",
    "Transaction",
    "ConsumerGroup",
    "ShareGroup",
    "Admin",
    "QueryResult",
    "Projection",
)
FAR_FUTURE = datetime(2200, 1, 1, tzinfo=UTC)
ACL = Acl("User:bob", "READ", "TOPIC", "orders")


class Records(Flag):
    """Records that the process has sent before a call, or that another writer stores after it."""

    NONE = 0
    SAME_KEY = auto()
    """Of `KEY`, in partition 0 of the call's topic."""
    OTHER_KEY = auto()
    """Of `OTHER_KEY`, in partition 1 of that topic."""
    OTHER_TOPIC = auto()
    TOPIC = SAME_KEY | OTHER_KEY
    ALL = TOPIC | OTHER_TOPIC


class Outcome(Enum):
    """How a call ends: with a result, or with the error of this name."""

    WORKS = "a result"
    REFUSED = "TransactionStateError"
    FULL = "StoreFullError"
    TIMES_OUT = "KafkaTimeoutError"
    FORKED = "ForkedError"


@dataclass(frozen=True)
class Rule:
    """What a kind of call does. The defaults are those of a call that no rule concerns."""

    stores: Records = Records.NONE
    """The earlier sends that it stores. It must leave the others in their buffer."""
    in_transaction: Outcome = Outcome.WORKS
    conflicts_with: Records = Records.NONE
    """The concurrent writes that make the enclosing transaction conflict."""
    behind_stuck_sends: Outcome = Outcome.WORKS
    """In a full store, if the sends in `stores` cannot be stored."""
    in_full_store: Outcome = Outcome.WORKS
    """In a full store, if only other sends cannot be stored."""
    is_progress: bool = False
    """Whether it stores a group's progress. In a full store, it then needs `holds_progress=False`."""


OTHER = Rule()
REFUSED = Rule(in_transaction=Outcome.REFUSED)

LOOKUP = Rule(Records.SAME_KEY, conflicts_with=Records.SAME_KEY, behind_stuck_sends=Outcome.FULL)
SCAN = Rule(Records.TOPIC, conflicts_with=Records.TOPIC, behind_stuck_sends=Outcome.FULL)
SCAN_OF_PARTITION_0 = replace(SCAN, stores=Records.SAME_KEY, conflicts_with=Records.SAME_KEY)
SCAN_OF_PARTITION_1 = replace(SCAN, stores=Records.OTHER_KEY, conflicts_with=Records.OTHER_KEY)
SCAN_OF_BOTH_TOPICS = replace(SCAN, stores=Records.ALL, conflicts_with=Records.ALL)
UNCHECKED_SCAN = Rule(Records.TOPIC, behind_stuck_sends=Outcome.FULL)
REFUSED_SCAN = Rule(Records.TOPIC, Outcome.REFUSED, behind_stuck_sends=Outcome.FULL)
QUERY_OF_BOTH_TOPICS = replace(REFUSED_SCAN, stores=Records.ALL)
FOLLOWING = Rule(Records.TOPIC, Outcome.REFUSED)

WRITE = Rule(Records.TOPIC, Outcome.REFUSED, behind_stuck_sends=Outcome.TIMES_OUT, in_full_store=Outcome.FULL)
DELETION = Rule(Records.SAME_KEY, Outcome.REFUSED, behind_stuck_sends=Outcome.TIMES_OUT)
SEND = Rule(Records.TOPIC, Outcome.REFUSED, behind_stuck_sends=Outcome.TIMES_OUT)
COMMIT = replace(WRITE, in_transaction=Outcome.WORKS)

FLUSH = Rule(Records.ALL, behind_stuck_sends=Outcome.FULL)
BACKUP = Rule(Records.ALL)

GROUP_READ = Rule(Records.TOPIC)
PROGRESS = Rule(Records.ALL, Outcome.REFUSED, is_progress=True)
LEAVE = Rule(Records.ALL, is_progress=True)


@dataclass(frozen=True)
class Row:
    """One way to call a method."""

    title: str
    """`Class.method`, and after a space what sets this call apart from the method's others."""
    rule: Rule
    call: Callable[[Scene], Any]
    given: str | Callable[[Scene], object] | None = None
    """What must happen before the trial: the names of the scene's objects to create, or a function."""
    reads_pairs: bool = False
    """Whether the call reads several partitions. It then returns the `side` of each record."""
    in_child: Outcome = Outcome.WORKS
    """In a forked child that has inherited the objects."""
    awaits_a_send: bool = False
    """Whether the call returns only once a send is stored, which it never is in a full store."""
    only_on_file: bool = False
    starts_processes: bool = False

    def __repr__(self) -> str:
        return self.title

    @property
    def class_name(self) -> str:
        return self.title.partition(".")[0]

    @property
    def method(self) -> str:
        return self.title.partition(".")[2].partition(" ")[0]

    def prepare(self, scene: Scene) -> None:
        if isinstance(self.given, str):
            attrgetter(*self.given.split())(scene)
        elif self.given is not None:
            self.given(scene)

    def applies_to(self, site: Site) -> bool:
        if self.only_on_file and site.is_served:
            return False
        if not site.is_asyncio:
            return True
        method = {"__iter__": "__aiter__", "__next__": "__anext__"}.get(self.method, self.method)
        return hasattr(getattr(aio, self.class_name, None), method)


# What the calls need


def sides(records: Iterable[Any]) -> list[str]:
    return [record.value["side"] for record in records]


def sides_of_batches(batches: Iterable[Any]) -> list[str]:
    return [value["side"] for batch in batches for value in batch.values]


def sides_of_offsets(offsets: dict[int, int]) -> list[int]:
    return [partition for partition, count in offsets.items() for _ in range(count)]


def sides_of_arrow(table: Any) -> list[str]:
    return list(table.column("side").to_pylist())


def export_csv(scene: Scene) -> list[str]:
    scene.query().to_csv(scene.path)
    return [line["side"] for line in csv.DictReader(scene.path.read_text().splitlines())]


def export_parquet(scene: Scene) -> list[str]:
    scene.query().to_parquet(scene.path)
    return sides_of_arrow(pytest.importorskip("pyarrow.parquet").read_table(scene.path))


def data_frame_sides(scene: Scene, method: str) -> list[str]:
    return list(getattr(scene.query(), method)()["side"])


def send_table(scene: Scene) -> None:
    scene.tx.send_table(scene.topic, pytest.importorskip("pyarrow").table({"side": ["none"]}))


def append_table(scene: Scene) -> None:
    table = pytest.importorskip("pyarrow").table({"key": [KEY], "side": ["none"]})
    scene.topic.append_table(table, key="key")


def enter(manager: Any) -> None:
    with manager:
        pass


def send_and_commit(scene: Scene) -> None:
    scene.tx.send(scene.topic, VALUE, key=KEY)
    scene.tx.commit()


def send_offsets(scene: Scene) -> None:
    scene.tx.send_offsets({scene.partition: 1}, GroupMetadata(scene.name))


def commit_offsets(scene: Scene) -> None:
    send_offsets(scene)
    scene.tx.commit()


def accept(scene: Scene) -> Any:
    """Give the queue an acknowledgement to write, and return it."""
    with scene.store.autocommit(), suppress(ForkedError):
        scene.new_queue.accept(scene.job)
    return scene.new_queue


def catch_up(scene: Scene) -> list[str]:
    scene.projection.catch_up()
    return sides(scene.applied)


def add_user(scene: Scene) -> None:
    scene.site.owner.admin.add_user("bob", "secret")


def handle(_records: object) -> None:
    """The handler of a pool, which its workers import."""


def of_this_process(rows: list[Row], *, but: tuple[str, ...] = ()) -> list[Row]:
    """Return rows whose methods raise `ForkedError` in a forked child, apart from those named."""
    return [row if row.method in but else replace(row, in_child=Outcome.FORKED) for row in rows]


# The table. `s` is the scene.

STORE = [
    Row("Store.admin", OTHER, lambda s: s.store.admin),
    Row("Store.alter", OTHER, lambda s: s.store.alter(durability="commit")),
    Row("Store.autocommit", OTHER, lambda s: enter(s.store.autocommit())),
    Row("Store.backup", BACKUP, lambda s: s.store.backup(s.path), only_on_file=True),
    Row("Store.check", OTHER, lambda s: s.store.check(), only_on_file=True),
    Row("Store.close of another connection", OTHER, lambda s: s.spare_store.close(), "spare_store"),
    Row("Store.compact", OTHER, lambda s: s.store.compact()),
    Row("Store.consumer_group", OTHER, lambda s: s.new_group),
    Row("Store.delete_topic", REFUSED, lambda s: s.store.delete_topic(s.spare_topic.name), "spare_topic"),
    Row("Store.flush", FLUSH, lambda s: s.store.flush()),
    Row("Store.location", OTHER, lambda s: s.store.location),
    Row("Store.path", OTHER, lambda s: s.store.path, only_on_file=True),
    Row("Store.ping", OTHER, lambda s: s.store.ping()),
    Row("Store.producer", OTHER, lambda s: s.spare_producer),
    Row("Store.projection", OTHER, lambda s: s.projection),
    Row("Store.read", SCAN, lambda s: sides(s.store.read([s.topic])), reads_pairs=True),
    Row(
        "Store.read of two topics",
        SCAN_OF_BOTH_TOPICS,
        lambda s: sides(s.store.read([s.topic, s.other_topic])),
        reads_pairs=True,
    ),
    Row("Store.read with until=None", FOLLOWING, lambda s: next(s.store.read([s.topic], until=None))),
    Row("Store.settings", OTHER, lambda s: s.store.settings),
    Row("Store.share_group", OTHER, lambda s: s.new_queue),
    Row(
        "Store.sql",
        REFUSED_SCAN,
        lambda s: [row.side for row in s.store.sql(f"SELECT side FROM {s.name}")],
        reads_pairs=True,
    ),
    Row("Store.topic", OTHER, lambda s: s.store.topic(s.name)),
    Row("Store.topic that is new", OTHER, lambda s: s.spare_topic),
    Row("Store.topics", OTHER, lambda s: s.store.topics()),
    Row("Store.transaction", REFUSED, lambda s: enter(s.store.transaction())),
]

TOPIC = [
    Row("Topic.alter", OTHER, lambda s: s.topic.alter(retention_ms=10**12)),
    Row("Topic.append", WRITE, lambda s: s.topic.append(VALUE, key=KEY)),
    Row("Topic.append with a delay", WRITE, lambda s: s.topic.append(VALUE, key=KEY, delay=3600)),
    Row("Topic.append of a tombstone", DELETION, lambda s: s.topic.append(None, key=KEY), Scene.compact),
    Row("Topic.append of a tombstone without compaction", WRITE, lambda s: s.topic.append(None, key=KEY)),
    Row("Topic.append_many", WRITE, lambda s: s.topic.append_many([VALUE], keys=[KEY])),
    Row("Topic.append_many of tombstones", DELETION, lambda s: s.topic.append_many([None], keys=[KEY]), Scene.compact),
    # The first table also stores the types of its columns.
    Row("Topic.append_table", WRITE, append_table, given=append_table),
    Row("Topic.batches", SCAN, lambda s: sides_of_batches(s.topic.batches()), reads_pairs=True),
    Row("Topic.batches of a key", LOOKUP, lambda s: list(s.topic.batches(key=KEY))),
    Row("Topic.batches of a partition", SCAN_OF_PARTITION_1, lambda s: list(s.topic.batches(1))),
    Row("Topic.batches up to the stored ends", OTHER, lambda s: list(s.topic.batches(until=s.stored_ends))),
    Row("Topic.batches with until=None", FOLLOWING, lambda s: next(s.topic.batches(until=None))),
    Row("Topic.beginning_offsets", OTHER, lambda s: s.topic.beginning_offsets()),
    # The key of a cancellation is the id of its record, which none of these sends has.
    Row("Topic.cancel", REFUSED, lambda s: s.topic.cancel(s.schedule_id), "schedule_id"),
    Row("Topic.delete_key", DELETION, lambda s: s.topic.delete_key(KEY)),
    Row("Topic.delete_records", REFUSED, lambda s: s.topic.delete_records(s.stored_ends)),
    Row("Topic.describe_settings", OTHER, lambda s: s.topic.describe_settings()),
    Row("Topic.end_offsets", UNCHECKED_SCAN, lambda s: sides_of_offsets(s.topic.end_offsets()), reads_pairs=True),
    Row("Topic.formats", OTHER, lambda s: s.topic.formats),
    Row("Topic.get", LOOKUP, lambda s: s.topic.get(KEY)),
    Row("Topic.get of another key in the partition", OTHER, lambda s: s.topic.get(NEIGHBOR_KEY)),
    Row("Topic.items", SCAN, lambda s: sides(s.topic.items()), reads_pairs=True),
    Row("Topic.keys", SCAN, lambda s: list(s.topic.keys())),
    Row("Topic.offsets_for_time", UNCHECKED_SCAN, lambda s: s.topic.offsets_for_time(FAR_FUTURE)),
    Row("Topic.partition_count", OTHER, lambda s: s.topic.partition_count),
    Row("Topic.read", SCAN, lambda s: sides(s.topic.read()), reads_pairs=True),
    Row("Topic.read in reverse", SCAN, lambda s: sides(s.topic.read(reverse=True)), reads_pairs=True),
    Row("Topic.read of a key", LOOKUP, lambda s: list(s.topic.read(key=KEY))),
    Row("Topic.read of another key in the partition", OTHER, lambda s: list(s.topic.read(key=NEIGHBOR_KEY))),
    Row("Topic.read of a key with until=None", FOLLOWING, lambda s: next(s.topic.read(key=OTHER_KEY, until=None))),
    Row("Topic.read of a partition", SCAN_OF_PARTITION_0, lambda s: list(s.topic.read(0))),
    Row("Topic.read up to a time", SCAN, lambda s: sides(s.topic.read(until=FAR_FUTURE)), reads_pairs=True),
    Row("Topic.read up to the stored ends", OTHER, lambda s: list(s.topic.read(until=s.stored_ends))),
    Row("Topic.read up to an earlier offset", OTHER, lambda s: list(s.topic.read(0, until=1))),
    Row("Topic.read with until=None", FOLLOWING, lambda s: next(s.topic.read(until=None))),
    Row("Topic.scheduled", REFUSED_SCAN, lambda s: list(s.topic.scheduled())),
    Row("Topic.scheduled_count", UNCHECKED_SCAN, lambda s: s.topic.scheduled_count()),
    Row("Topic.settings", OTHER, lambda s: s.topic.settings),
    Row("Topic.tail", SCAN, lambda s: sides(s.topic.tail(1000)), reads_pairs=True),
    Row("Topic.tail of a key", LOOKUP, lambda s: list(s.topic.tail(key=KEY))),
    Row("Topic.to_arrow", SCAN, lambda s: sides_of_arrow(s.topic.to_arrow().read_all()), reads_pairs=True),
    Row("Topic.to_arrow up to the stored ends", OTHER, lambda s: s.topic.to_arrow(until=s.stored_ends).read_all()),
    Row("Topic.topic_id", OTHER, lambda s: s.topic.topic_id),
]

PRODUCER = [
    Row("Producer.close", OTHER, lambda s: s.spare_producer.close(), "spare_producer"),
    Row("Producer.flush", OTHER, lambda s: s.spare_producer.flush(), "spare_producer"),
    Row("Producer.send", SEND, lambda s: s.site.producer.send(s.topic, VALUE, key=KEY), "site.producer"),
    Row("Producer.send_many", SEND, lambda s: s.site.producer.send_many(s.topic, [VALUE], key=KEY), "site.producer"),
    Row("Producer.transaction", REFUSED, lambda s: enter(s.site.producer.transaction()), "site.producer"),
]

TRANSACTION = of_this_process(
    [
        Row("Transaction.abort", OTHER, lambda s: s.tx.abort()),
        Row("Transaction.apply", OTHER, lambda s: s.tx.apply(repr)),
        Row("Transaction.cancel", OTHER, lambda s: s.tx.cancel(s.topic, s.schedule_id), "schedule_id"),
        Row("Transaction.close", OTHER, lambda s: s.tx.close()),
        Row("Transaction.commit", COMMIT, send_and_commit),
        Row("Transaction.commit of nothing", OTHER, lambda s: s.tx.commit()),
        Row("Transaction.commit of offsets", LEAVE, commit_offsets),
        Row("Transaction.get", LOOKUP, lambda s: s.tx.get(s.topic, KEY)),
        Row("Transaction.has_outdated_reads", OTHER, lambda s: s.tx.has_outdated_reads()),
        Row("Transaction.require_free_space", OTHER, lambda s: s.tx.require_free_space(0.01)),
        Row("Transaction.send", OTHER, lambda s: s.tx.send(s.topic, VALUE, key=KEY)),
        Row("Transaction.send_many", OTHER, lambda s: s.tx.send_many(s.topic, [VALUE], key=KEY)),
        Row("Transaction.send_table", OTHER, send_table),
        Row("Transaction.send_offsets", OTHER, send_offsets),
    ],
    but=("apply", "close"),
)

CONSUMER_GROUP = of_this_process(
    [
        Row("ConsumerGroup.__iter__", FOLLOWING, lambda s: next(iter(s.group)), "group", awaits_a_send=True),
        Row("ConsumerGroup.assignment", OTHER, lambda s: s.group.assignment, "group"),
        Row("ConsumerGroup.batches", FOLLOWING, lambda s: next(s.group.batches(timeout=s.timeout), None), "group"),
        Row("ConsumerGroup.close", LEAVE, lambda s: s.busy_group.close(), "busy_group"),
        Row("ConsumerGroup.commit", PROGRESS, lambda s: s.busy_group.commit(), "busy_group"),
        Row("ConsumerGroup.committed", OTHER, lambda s: s.group.committed(), "group"),
        Row("ConsumerGroup.join", GROUP_READ, lambda s: s.new_group.join(), "new_group"),
        Row("ConsumerGroup.lag", GROUP_READ, lambda s: s.group.lag(), "group"),
        Row("ConsumerGroup.member_id", OTHER, lambda s: s.group.member_id, "group"),
        Row("ConsumerGroup.members", OTHER, lambda s: s.group.members(), "group"),
        Row("ConsumerGroup.pause", OTHER, lambda s: s.group.pause([s.partition]), "group"),
        Row("ConsumerGroup.poll", FOLLOWING, lambda s: s.group.poll(s.timeout), "group"),
        Row("ConsumerGroup.position", OTHER, lambda s: s.group.position(), "group"),
        Row("ConsumerGroup.records", FOLLOWING, lambda s: next(s.group.records(timeout=s.timeout), None), "group"),
        Row("ConsumerGroup.resume", OTHER, lambda s: s.group.resume([s.partition]), "group"),
        Row("ConsumerGroup.seek", PROGRESS, lambda s: s.group.seek(s.partition, 1), "group"),
        Row("ConsumerGroup.stop", OTHER, lambda s: s.group.stop(), "group"),
    ],
    but=("assignment", "close", "member_id", "stop"),
)

SHARE_GROUP = of_this_process(
    [
        Row("ShareGroup.__iter__", FOLLOWING, lambda s: next(iter(s.queue)), "queue", awaits_a_send=True),
        Row("ShareGroup.accept", REFUSED, lambda s: s.new_queue.accept(s.job), "job"),
        Row("ShareGroup.archived_count", OTHER, lambda s: s.queue.archived_count, "queue"),
        Row("ShareGroup.close", LEAVE, lambda s: accept(s).close(), "job"),
        Row("ShareGroup.commit", PROGRESS, lambda s: accept(s).commit(), "job"),
        Row("ShareGroup.defer", OTHER, lambda s: s.new_queue.defer(s.job, 60), "job"),
        Row("ShareGroup.describe", OTHER, lambda s: s.queue.describe(), "queue"),
        Row("ShareGroup.lag", GROUP_READ, lambda s: s.queue.lag(), "queue"),
        Row("ShareGroup.poll", FOLLOWING, lambda s: s.queue.poll(s.timeout), "queue"),
        Row("ShareGroup.records", FOLLOWING, lambda s: next(s.queue.records(timeout=s.timeout), None), "queue"),
        Row("ShareGroup.reject", REFUSED, lambda s: s.new_queue.reject(s.job), "job"),
        Row("ShareGroup.release", OTHER, lambda s: s.new_queue.release(s.job), "job"),
        Row("ShareGroup.stop", OTHER, lambda s: s.queue.stop(), "queue"),
    ],
    but=("archived_count", "close", "stop"),
)

POOLS = [
    Row("ConsumerGroup.run", FOLLOWING, lambda s: s.new_group.run(handle, until="end"), starts_processes=True),
    Row(
        "ConsumerGroup.run_batches",
        FOLLOWING,
        lambda s: s.new_group.run_batches(handle, until="end"),
        starts_processes=True,
    ),
    Row("ShareGroup.run", FOLLOWING, lambda s: s.new_queue.run(handle, until="end"), starts_processes=True),
]

ADMIN = [
    Row("Admin.acls", OTHER, lambda s: s.store.admin.acls()),
    Row("Admin.add_acls", OTHER, lambda s: s.store.admin.add_acls(ACL)),
    # The first user would make the server ask this client for a login.
    Row("Admin.add_user", OTHER, lambda s: s.store.admin.add_user("bob", "secret"), only_on_file=True),
    Row("Admin.alter_group", OTHER, lambda s: s.store.admin.alter_group(s.name, share_auto_offset_reset="earliest")),
    Row("Admin.alter_offsets", REFUSED, lambda s: s.store.admin.alter_offsets(s.name, {s.partition: 1})),
    Row(
        "Admin.alter_share_group_offsets",
        REFUSED,
        lambda s: s.store.admin.alter_share_group_offsets(s.name, {s.partition: 1}),
    ),
    Row("Admin.brokers", OTHER, lambda s: s.store.admin.brokers()),
    Row("Admin.clear_acls", OTHER, lambda s: s.store.admin.clear_acls()),
    Row("Admin.cluster_id", OTHER, lambda s: s.store.admin.cluster_id),
    Row("Admin.copy_permissions", OTHER, lambda s: s.store.admin.copy_permissions(s.store)),
    Row("Admin.delete_acls", OTHER, lambda s: s.store.admin.delete_acls(ACL), lambda s: s.store.admin.add_acls(ACL)),
    Row("Admin.delete_group", REFUSED, lambda s: s.store.admin.delete_group(s.idle_group_id), "idle_group_id"),
    Row("Admin.delete_user", OTHER, lambda s: s.store.admin.delete_user("bob"), add_user, only_on_file=True),
    Row("Admin.disk_usage", OTHER, lambda s: s.store.admin.disk_usage()),
    Row("Admin.group_settings", OTHER, lambda s: s.store.admin.group_settings(s.idle_group_id), "idle_group_id"),
    Row("Admin.groups", OTHER, lambda s: s.store.admin.groups(s.idle_group_id), "idle_group_id"),
    Row("Admin.partition_stats", OTHER, lambda s: s.store.admin.partition_stats(s.name)),
    Row("Admin.stats", OTHER, lambda s: s.store.admin.stats()),
    Row("Admin.users", OTHER, lambda s: s.store.admin.users()),
]

QUERY_RESULT = [
    Row("QueryResult.__next__", QUERY_OF_BOTH_TOPICS, lambda s: [row.side for row in s.query()], reads_pairs=True),
    Row("QueryResult.arrow", QUERY_OF_BOTH_TOPICS, lambda s: sides_of_arrow(s.query().arrow()), reads_pairs=True),
    Row("QueryResult.columns", OTHER, lambda s: s.result.columns, "result"),
    Row("QueryResult.df", QUERY_OF_BOTH_TOPICS, lambda s: data_frame_sides(s, "df"), reads_pairs=True),
    Row("QueryResult.pl", QUERY_OF_BOTH_TOPICS, lambda s: data_frame_sides(s, "pl"), reads_pairs=True),
    Row("QueryResult.to_csv", QUERY_OF_BOTH_TOPICS, export_csv, reads_pairs=True),
    Row("QueryResult.to_parquet", QUERY_OF_BOTH_TOPICS, export_parquet, reads_pairs=True),
    Row("QueryResult.warnings", OTHER, lambda s: s.result.warnings, "result"),
]

PROJECTION = [
    Row("Projection.catch_up", REFUSED_SCAN, catch_up, "projection", reads_pairs=True),
    Row("Projection.run", REFUSED, lambda s: s.projection.run(), "projection"),
    Row("Projection.stop", OTHER, lambda s: s.projection.stop(), "projection"),
]

ROWS = STORE + TOPIC + PRODUCER + TRANSACTION + CONSUMER_GROUP + SHARE_GROUP + POOLS + ADMIN + QUERY_RESULT + PROJECTION
PACKAGES = {"QueryResult.df": "pandas", "QueryResult.pl": "polars"}
"""The rows that need a package which only the full run installs."""


def public_members() -> set[str]:
    """Return `Class.member` for each public method and property of either API."""
    members = set[str]()
    for api in (kafkalite, aio):
        for class_name in CLASS_NAMES:
            names = dir(getattr(api, class_name, None))
            members.update(f"{class_name}.{name}" for name in names if not name.startswith("_"))
    return members
