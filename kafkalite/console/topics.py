"""The list of topics, the page of one topic, and the operations that create, alter and delete topics."""

import contextlib
from collections.abc import Mapping
from itertools import islice
from typing import Any, Final

import kafkalite
from kafkalite.console import diagnosis
from kafkalite.console.display import MAX_PREVIEW_CHARACTERS, render
from kafkalite.console.groups import lag_of
from kafkalite.console.listing import FIRST_PAGE, Listing, Row
from kafkalite.console.live import Live
from kafkalite.console.search import RecordFilter, open_topic
from kafkalite.errors import StorePermissionError, UnknownTopicError
from kafkalite.formats.tables.registered import Schemas

MAX_SCHEDULED: Final = 100
MAX_NAMED_GROUPS: Final = 20
COMMON_SETTINGS: Final = ("cleanup.policy", "retention.ms", "retention.bytes", "max.message.bytes", "compression.type")
RETENTION_SETTINGS: Final = ("cleanup_policy", "retention_ms", "retention_bytes", "delete_finished")


class TopicOperations:
    """The operations on topics."""

    def __init__(self, store: kafkalite.Store, live: Live) -> None:
        self._store = store
        self._live = live

    def topics(self, listing: Listing = FIRST_PAGE, *, internal: bool = False) -> Row:
        """List the topics. By convention, internal ones start with an underscore.

        Listing names is much faster than a sample, so they are current even on a large store.
        """
        snapshot = self._live.snapshot()
        sampled = {} if snapshot is None else snapshot.topics
        is_sample_current = snapshot is not None and not self._live.is_behind()
        names = sampled if is_sample_current else self._store.topics()
        rows = [sampled.get(name) or {"topic": name} for name in names]
        shown = [row for row in rows if internal or not row["topic"].startswith("_")]
        return listing.page_of(shown, "topic") | {
            "status": self._live.status(),
            "totals": None if snapshot is None else snapshot.totals,
            "hidden": len(rows) - len(shown),
        }

    def topic(self, topic: str) -> Row:
        """Describe a topic. Its size and its groups are as of the latest sample."""
        handle = open_topic(self._store, topic)
        snapshot = self._live.snapshot()
        settings: Mapping[str, Any] = {}
        with contextlib.suppress(StorePermissionError):  # a consumer needs no DESCRIBE_CONFIGS
            settings = handle.settings
        ends = handle.end_offsets(isolation_level="read_uncommitted")
        hidden = sum(max(0, ends.get(number, 0) - end) for number, end in handle.end_offsets().items())

        sampled: Row = {}
        groups = []
        if snapshot is not None:
            sampled = snapshot.topics.get(topic, {})
            groups = [name for name, group in snapshot.sample.groups.items() if lag_of(group, topic) is not None]
        return {
            **sampled,
            **{name: settings.get(name) for name in RETENTION_SETTINGS},
            "topic_id": handle.topic_id,
            "partitions": handle.partition_count,
            "group_count": None if snapshot is None else len(groups),
            "groups": groups[:MAX_NAMED_GROUPS],
            "uncommitted": hidden,
            "resend_warning": diagnosis.resend_warning_for_topic(self._store, topic),
            "scheduled": handle.scheduled_count(),
        }

    def partitions(self, topic: str, listing: Listing = FIRST_PAGE) -> Row:
        """List a topic's partitions with their offsets and sizes."""
        partitions = self._store.admin.partition_stats(topic)
        counts = [partition.records for partition in partitions]
        totals = {
            "records": None if None in counts else sum(filter(None, counts)),
            "offsets": sum(partition.end_offset - partition.start_offset for partition in partitions),
        }
        return listing.page_of(partition._asdict() for partition in partitions) | {"totals": totals}

    def settings(self, topic: str, listing: Listing = FIRST_PAGE) -> Row:
        """List a topic's settings, starting with those that differ from their defaults."""
        handle = open_topic(self._store, topic)
        settings = sorted(
            handle.describe_settings(),
            key=lambda setting: (setting.default in (None, setting.value), _rank(setting.name)),
        )
        return listing.page_of((setting._asdict() for setting in settings), "name") | {"topic_id": handle.topic_id}

    def scheduled(self, topic: str) -> Row:
        """List the scheduled records that are due first."""
        handle = open_topic(self._store, topic)
        decoder = RecordFilter(schemas=Schemas(self._store), formats=handle.formats)
        rows = []
        for record in islice(handle.scheduled(), MAX_SCHEDULED):
            key, value = decoder.decode(topic, record.key, record.value)
            row = {
                "id": record.schedule_id,
                "due": record.deliver_at_ms,
                "partition": record.partition,
                "key": render(key, decoder.key_type, MAX_PREVIEW_CHARACTERS),
                "value": render(value, decoder.type, MAX_PREVIEW_CHARACTERS),
            }
            rows.append(row)

        total = len(rows) if len(rows) < MAX_SCHEDULED else handle.scheduled_count()
        return {"rows": rows, "total": total}

    def cancel_scheduled(self, topic: str, schedule_id: str) -> None:
        """Cancel a scheduled record."""
        if not open_topic(self._store, topic).cancel(schedule_id):
            raise ValueError("the record is no longer scheduled: it was delivered or canceled in the meantime")

    def create_topic(self, topic: str, partitions: int, settings: dict[str, str]) -> None:
        """Create a topic that does not exist yet."""
        try:
            open_topic(self._store, topic)
        except UnknownTopicError:
            self._store.topic(topic, partitions=partitions, config=settings)
        else:
            raise ValueError(f"topic {topic!r} already exists: choose another name")

    def alter_topic(self, topic: str, topic_id: str, setting: str, before: str, value: str) -> None:
        """Change a setting from the value that the user saw. Whether the page asks first depends on both values."""
        handle = open_topic(self._store, topic, topic_id)
        current = next(
            (described.value for described in handle.describe_settings() if described.name == setting), before
        )
        if current != before:
            raise ValueError(f"{setting} was changed to {current} in the meantime: cancel, and edit it again")
        if not value.isascii():  # Python would accept the digits of other scripts, which the page cannot compare
            raise ValueError(f"{setting}={value!r} is not valid: use ASCII characters")
        handle.alter(config={setting: value})

    def add_partitions(self, topic: str, topic_id: str, partitions: int) -> None:
        """Increase the number of partitions."""
        open_topic(self._store, topic, topic_id).alter(partitions=partitions)

    def delete_topic(self, topic: str, topic_id: str) -> None:
        """Delete a topic."""
        open_topic(self._store, topic, topic_id)
        self._store.delete_topic(topic)

    def clean(self) -> Row:
        """Apply retention and compaction now."""
        bytes_before = self._store.admin.disk_usage().total_bytes
        report = self._store.compact()
        freed_bytes = max(0, bytes_before - self._store.admin.disk_usage().total_bytes)
        return {"removed": report.expired + report.superseded, "freed_bytes": freed_bytes}


def _rank(setting: str) -> int:
    if setting in COMMON_SETTINGS:
        return COMMON_SETTINGS.index(setting)
    return len(COMMON_SETTINGS)
