"""The subjects of a schema registry, and the difference between two versions.

They are read from the topic `_schemas`, so no registry needs to be running. Confluent's registry writes the same
records; `registry.subjects` describes them.
"""

import contextlib
import difflib
import json
import threading
from collections import defaultdict
from collections.abc import Iterator
from typing import Any, Final

import msgspec

import kafkalite
from kafkalite.console.listing import FIRST_PAGE, Listing, Row
from kafkalite.console.search import open_topic
from kafkalite.errors import UnknownTopicError
from kafkalite.formats.tables.registered import TOPIC

MAX_LINES: Final = 5000
"""The limit for a schema or a diff on the page."""
MAX_LINE_CHARACTERS: Final = 2000


class _Version(msgspec.Struct):
    """The value of a SCHEMA record. `deleted` marks a soft deletion."""

    version: int
    id: int
    schema: str
    type: str = msgspec.field(default="AVRO", name="schemaType")
    references: list[dict[str, Any]] | None = None
    deleted: bool = False

    def lines(self) -> list[str]:
        """Return the schema and its references, formatted so that a diff ignores the layout of JSON."""
        text = self.schema
        with contextlib.suppress(msgspec.DecodeError, RecursionError, UnicodeError):  # Protobuf is already text
            text = msgspec.json.format(text, indent=2)
        references = [
            f"// references {reference.get('name')}: {reference.get('subject')}, version {reference.get('version')}"
            for reference in self.references or ()
        ]
        return references + text.splitlines()


class SchemaOperations:
    """The operations on schemas. Each reads only the records that were appended since the previous one."""

    def __init__(self, store: kafkalite.Store) -> None:
        self._store = store
        self._lock = threading.Lock()
        self._reset(None)

    def _reset(self, topic_id: str | None) -> None:
        self._topic_id = topic_id
        self._end = 0
        self._versions: defaultdict[str, dict[int, _Version]] = defaultdict(dict)
        self._levels: dict[str | None, str | None] = {}
        """The compatibility level of each subject, and the global one under None."""

    def subjects(self, listing: Listing = FIRST_PAGE, topic: str | None = None) -> Row:
        """List all subjects, or those of a topic's keys and values, with their latest versions."""
        with self._lock:
            self._catch_up()
            names = sorted(self._versions) if topic is None else [f"{topic}-value", f"{topic}-key"]
            rows = [self._summary(name, versions) for name in names if (versions := self._visible_versions(name))]
        return listing.page_of(rows, "subject")

    def subject(self, subject: str, version: int | None = None, base: int | None = None) -> Row:
        """Return a version, by default the latest. With `base`, mark the lines that differ from that version."""
        with self._lock:
            self._catch_up()
            versions = self._visible_versions(subject)
            if not versions:
                raise ValueError(f"there is no subject {subject!r}: the Schemas page lists them")
            summary = self._summary(subject, versions)

        for number in version, base:
            if number is not None and number not in versions:
                raise ValueError(f"subject {subject!r} has no version {number}: it has {sorted(versions)}")

        shown = versions[max(versions) if version is None else version]
        new = shown.lines()
        old = new if base is None else versions[base].lines()
        lines = list(_diff(old[:MAX_LINES], new[:MAX_LINES]))
        is_truncated = max(len(old), len(new)) > MAX_LINES or any(len(line) > MAX_LINE_CHARACTERS for _, line in lines)
        return summary | {
            "numbers": sorted(versions),
            "version": shown.version,
            "id": shown.id,
            "type": shown.type,
            "schema": shown.schema,
            "lines": [(sign, line[:MAX_LINE_CHARACTERS]) for sign, line in lines],
            "is_truncated": is_truncated,
        }

    def _visible_versions(self, subject: str) -> dict[int, _Version]:
        return {number: version for number, version in self._versions.get(subject, {}).items() if not version.deleted}

    def _summary(self, subject: str, versions: dict[int, _Version]) -> Row:
        latest = versions[max(versions)]
        return {
            "subject": subject,
            "type": latest.type,
            "version": latest.version,
            "id": latest.id,
            "versions": len(versions),
            "compatibility": self._levels.get(subject) or self._levels.get(None),
        }

    def _catch_up(self) -> None:
        """Apply the new records, or start over if the topic was replaced or trimmed. The caller holds `_lock`."""
        try:
            topic = open_topic(self._store, TOPIC)
        except UnknownTopicError:
            self._reset(None)
            return
        start = topic.beginning_offsets()[0]
        end = topic.end_offsets()[0]
        if topic.topic_id != self._topic_id or not start <= self._end <= end:
            self._reset(topic.topic_id)

        if max(start, self._end) < end:
            for record in topic.read(0, start=max(start, self._end)):
                end = max(end, record.offset + 1)
                with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError, RecursionError):
                    key = json.loads(record.key or b"")
                    value = json.loads(record.value) if record.value else None
                    self._apply(key, value)
        self._end = end

    def _apply(self, key: Any, value: Any) -> None:
        """Apply a record. A malformed one raises, and is skipped as the registry skips it."""
        match key["keytype"], key.get("subject"):
            case "SCHEMA", str(subject):
                self._versions[subject].pop(key["version"], None)
                if value is not None:
                    version = msgspec.convert(value, _Version)
                    self._versions[subject][version.version] = version
            case "DELETE_SUBJECT", str(subject) if value is not None:
                for number, version in self._versions[subject].items():
                    version.deleted |= number <= value["version"]
            case "CONFIG", str() | None as subject:
                level = value and value.get("compatibilityLevel")
                self._levels[subject] = level if isinstance(level, str) else None


def _diff(old: list[str], new: list[str]) -> Iterator[tuple[str, str]]:
    """Yield all lines, each with the sign of a unified diff. A comma that only continues a list is no difference."""
    before = [line.removesuffix(",") for line in old]
    after = [line.removesuffix(",") for line in new]
    matcher = difflib.SequenceMatcher(None, before, after)
    for tag, old_start, old_end, new_start, new_end in matcher.get_opcodes():
        if tag == "equal":
            yield from ((" ", line) for line in new[new_start:new_end])
        else:
            yield from (("-", line) for line in old[old_start:old_end])
            yield from (("+", line) for line in new[new_start:new_end])
