"""The list of topics, the page of one topic, and the operations that create, alter and delete topics."""

import contextlib
from collections.abc import Mapping
from itertools import islice
from typing import Any, Final

import kafkalite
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
        names = self._store.topics() if snapshot is None or self._live.is_behind() else sampled
        rows = [sampled.get(name) or {"topic": name} for name in names]
        shown = [one for one in rows if internal or not one["topic"].startswith("_")]
        more = {"status": self._live.status(), "totals": snapshot and snapshot.totals, "hidden": len(rows) - len(shown)}
        return listing.page_of(shown, "topic") | more

    def topic(self, topic: str) -> Row:
        """Describe a topic. Its size and its groups are as of the latest sample."""
        handle, snapshot = open_topic(self._store, topic), self._live.snapshot()
        settings: Mapping[str, Any] = {}
        with contextlib.suppress(StorePermissionError):  # a consumer needs no DESCRIBE_CONFIGS
            settings = handle.settings
        ends = handle.end_offsets(isolation_level="read_uncommitted")
        hidden = sum(max(0, ends.get(number, 0) - end) for number, end in handle.end_offsets().items())
        known = {} if snapshot is None else snapshot.sample.groups
        groups = [name for name, one in known.items() if lag_of(one, topic) is not None]
        return {
            **({} if snapshot is None else snapshot.topics.get(topic, {})),
            **{name: settings.get(name) for name in RETENTION_SETTINGS},
            "topic_id": handle.topic_id,
            "partitions": handle.partition_count,
            "group_count": None if snapshot is None else len(groups),
            "groups": groups[:MAX_NAMED_GROUPS],
            "uncommitted": hidden,
            "scheduled": handle.scheduled_count(),
        }

    def partitions(self, topic: str, listing: Listing = FIRST_PAGE) -> Row:
        """List a topic's partitions with their offsets and sizes."""
        partitions = self._store.admin.partition_stats(topic)
        counts = [one.records for one in partitions]
        totals = {
            "records": None if None in counts else sum(filter(None, counts)),
            "offsets": sum(one.end_offset - one.start_offset for one in partitions),
        }
        return listing.page_of(one._asdict() for one in partitions) | {"totals": totals}

    def settings(self, topic: str, listing: Listing = FIRST_PAGE) -> Row:
        """List a topic's settings, starting with those that differ from their defaults."""
        handle = open_topic(self._store, topic)
        found = sorted(handle.describe_settings(), key=lambda one: (one.default in (None, one.value), _rank(one.name)))
        return listing.page_of((one._asdict() for one in found), "name") | {"topic_id": handle.topic_id}

    def scheduled(self, topic: str) -> Row:
        """List the scheduled records that are due first."""
        handle = open_topic(self._store, topic)
        decoder = RecordFilter(schemas=Schemas(self._store), formats=handle.formats)
        rows = []
        for one in islice(handle.scheduled(), MAX_SCHEDULED):
            key, value = decoder.decode(topic, one.key, one.value)
            parts = {"key": render(key, decoder.key_type, MAX_PREVIEW_CHARACTERS)}
            parts["value"] = render(value, decoder.type, MAX_PREVIEW_CHARACTERS)
            rows.append({"id": one.schedule_id, "due": one.deliver_at_ms, "partition": one.partition} | parts)
        return {"rows": rows, "total": len(rows) if len(rows) < MAX_SCHEDULED else handle.scheduled_count()}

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
        current = next((one.value for one in handle.describe_settings() if one.name == setting), before)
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
    return COMMON_SETTINGS.index(setting) if setting in COMMON_SETTINGS else len(COMMON_SETTINGS)
