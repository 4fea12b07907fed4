"""The state of a registry: all subjects with their versions, levels and modes, from the records of `_schemas`.

A record's key is JSON with a `keytype`, and its value is JSON or null:

    SCHEMA          subject, version    a version; `deleted` marks it as soft-deleted, null removes it permanently
    DELETE_SUBJECT  subject             soft-deletes all versions up to `version`
    CONFIG          subject, or null    `compatibilityLevel`, of a subject or global
    MODE            subject, or null    `mode`, likewise

Compaction keeps the last record of each key. Keys are therefore written byte for byte as Confluent's registry does.
"""

import base64
import hashlib
import json
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple
from uuid import UUID

from kafkalite.formats.decoded import Registered
from kafkalite.registry import schema
from kafkalite.registry.api_error import SUBJECT_NOT_FOUND, VERSION_NOT_FOUND, ApiError
from kafkalite.registry.schema import Fields
from kafkalite.runtime.log import RepeatedLog

rarely: Final = RepeatedLog("kafkalite.registry")
Change = tuple[bytes, bytes | None]
"""Key and value of a record."""


class Version(NamedTuple):
    """A schema under a subject."""

    subject: str
    number: int
    schema_id: int
    fields: Fields
    identity: str
    """The canonical text of the schema, which equal schemas share."""
    is_deleted: bool
    key: bytes
    guid: str
    """The id that serializers put in a header. A record has it only if `_guid` cannot derive it."""

    def as_json(self, fields: Fields) -> dict[str, Any]:
        """Return the version as JSON, with these fields of its schema."""
        return {"subject": self.subject, "version": self.number, "id": self.schema_id, **fields}

    def change(self, *, is_deleted: bool) -> Change:
        """Return the record that stores this version."""
        guid = {} if self.guid == _guid(self.fields) else {"guid": self.guid}
        return self.key, encoded({**self.as_json(self.fields), **guid, "deleted": is_deleted})


class RegistryState:
    """The state after all records up to the offset `end`."""

    def __init__(self) -> None:
        self.end = 0
        self.levels: dict[str | None, str] = {}
        self.modes: dict[str | None, str] = {}
        self._versions: dict[str, dict[int, Version]] = {}
        self._last_id = 0
        self._compiled_identities: dict[str, str] = {}
        """For Protobuf schemas that were stored as text only: the identity once compiled, by the stored identity."""

    def apply(self, key: bytes | None, value: bytes | None) -> None:
        """Apply a record. Malformed records are skipped with a warning."""
        try:
            fields = json.loads(key or b"")
            kind = fields["keytype"]
            self._apply(kind, fields, key or b"", json.loads(value) if value else None)
        except (ValueError, LookupError, TypeError, AttributeError, RecursionError, OverflowError, ApiError) as error:
            rarely.warning(
                "a record of _schemas is not a registry record, and is ignored: key %.200r, %.200r", key, error
            )

    def _apply(self, kind: str, key: Any, raw_key: bytes, value: Any) -> None:
        """Apply a record whose `key` and `value` are parsed JSON. `kind` is its `keytype`; unknown ones are ignored."""
        subject: Any = key.get("subject")
        is_valid = isinstance(subject, str) or (subject is None and kind not in ("SCHEMA", "DELETE_SUBJECT"))
        if not is_valid:
            raise TypeError(f"subject {subject!r}")

        match kind:
            case "SCHEMA":
                versions = self._versions.setdefault(subject, {})
                if value is None:
                    versions.pop(key["version"], None)
                else:
                    added = _version(subject, raw_key, value)
                    versions[int(key["version"])] = added
                    self._last_id = max(self._last_id, added.schema_id)
            case "DELETE_SUBJECT" if value is not None:
                for number, version in self._versions.get(subject, {}).items():
                    if number <= value["version"]:
                        self._versions[subject][number] = version._replace(is_deleted=True)
            case "CONFIG":
                _apply_setting(self.levels, subject, value, "compatibilityLevel")
            case "MODE":
                _apply_setting(self.modes, subject, value, "mode")

    def next_id(self) -> int:
        """Return an id that was never used: an id is never less than the offset of its first record."""
        return max(self._last_id, self.end) + 1

    def names(self, *, deleted: bool = False) -> list[str]:
        """Return the sorted subject names. `deleted` includes those whose versions are all soft-deleted."""
        return sorted(name for name in self._versions if self.versions(name, deleted=deleted))

    def versions(self, subject: str, *, deleted: bool = False) -> list[Version]:
        """Return a subject's versions in order, or an empty list if it does not exist."""
        by_number = self._versions.get(subject, {})
        return [by_number[number] for number in sorted(by_number) if deleted or not by_number[number].is_deleted]

    def all_versions(self) -> Iterator[Version]:
        """Yield the versions of all subjects, including deleted ones, in no particular order."""
        for versions in self._versions.values():
            yield from versions.values()

    def version(self, subject: str, number: int | None, *, deleted: bool = False) -> Version:
        """Return one version, or the latest for `None`. Raises `ApiError`."""
        versions = self.versions(subject, deleted=deleted)
        if not versions:
            raise ApiError(SUBJECT_NOT_FOUND, f"Subject '{subject}' not found.")
        if number is None:
            return versions[-1]
        for version in versions:
            if version.number == number:
                return version
        raise ApiError(VERSION_NOT_FOUND, f"Version {number} not found.")

    def latest_number(self, subject: str) -> int:
        """Return the latest version of a subject that a reference names. Raises `ApiError`."""
        versions = self.versions(subject)
        if not versions:
            schema.reject(f"a reference cannot be resolved: Subject '{subject}' not found.")
        return versions[-1].number

    def dependencies_of(self, fields: Fields) -> schema.Dependencies:
        """Return all schemas that a schema uses, dependencies first. Raises `ApiError`."""
        collected: dict[schema.Reference, Fields] = {}
        self._collect(fields, collected, 0)
        return [(reference.name, dependency) for reference, dependency in collected.items()]

    def _collect(self, fields: Fields, collected: dict[schema.Reference, Fields], depth: int) -> None:
        """Add the schemas that a schema uses, directly or not, to `collected`, each after its own dependencies."""
        if depth > schema.MAX_DEPTH:
            schema.reject(f"its references are nested more than {schema.MAX_DEPTH} levels deep")
        for reference in schema.references(fields):
            if reference not in collected:
                try:
                    version = self.version(reference.subject, reference.version, deleted=True)
                except ApiError as error:
                    schema.reject(f"a reference cannot be resolved: {error}")
                collected[reference] = version.fields  # breaks cycles, which deletions make possible
                self._collect(version.fields, collected, depth + 1)
                collected[reference] = collected.pop(reference)  # moves it after its own dependencies

    def find(self, fields: Fields, versions: Iterable[Version]) -> Version | None:
        """Return the first of these versions that has a schema."""
        identity = schema.identity(fields)
        for version in versions:
            if version.identity == identity:
                return version
            if schema.may_equal(fields, version.fields) and self._compiled_identity(version) == identity:
                return version
        return None

    def _compiled_identity(self, version: Version) -> str:
        if version.identity not in self._compiled_identities:
            try:
                identity = schema.identity(schema.compiled(version.fields, self.dependencies_of))
            except ApiError:  # Confluent's parser accepts more than protoc
                identity = version.identity
            self._compiled_identities[version.identity] = identity
        return self._compiled_identities[version.identity]

    def referrers_of(self, version: Version) -> list[int]:
        """Return the ids of the schemas that refer to a version."""
        target = version.subject, version.number
        schema_ids = set()
        for candidate in self.all_versions():
            if candidate.is_deleted:
                continue
            if any((subject, number) == target for _, subject, number in schema.references(candidate.fields)):
                schema_ids.add(candidate.schema_id)
        return sorted(schema_ids)


def _apply_setting(settings: dict[str | None, str], subject: str | None, value: Any, name: str) -> None:
    """Replace or remove the setting of a subject, or the global one for None."""
    settings.pop(subject, None)
    if value is not None and isinstance(value.get(name), str):
        settings[subject] = value[name]


def _version(subject: str, key: bytes, value: Any) -> Version:
    """Convert the value of a SCHEMA record, which Confluent's registry may have written. Raises if it is malformed."""
    Registered.check(value)
    fields = {name: value[name] for name in (*schema.FIELDS, schema.DESCRIPTOR) if value.get(name)}
    schema.references(fields)  # raises if they are malformed
    if fields.get("schemaType") == schema.AVRO:
        del fields["schemaType"]
    try:
        identity = schema.identity(fields)
    except ApiError:  # the schema is of an unknown type
        identity = json.dumps(fields, sort_keys=True)

    is_deleted = bool(value.get("deleted"))
    confluent_guid = None
    if value.get("md5"):
        confluent_guid = UUID(bytes=base64.b64decode(value["md5"]))
    guid = str(value.get("guid") or confluent_guid or _guid(fields))
    return Version(subject, int(value["version"]), int(value["id"]), fields, identity, is_deleted, key, guid)


def _guid(fields: Fields) -> str:
    """Derive a GUID. It must never change, because the headers of stored records have it."""
    text = json.dumps([fields.get(name) for name in schema.FIELDS], sort_keys=True)
    return str(UUID(bytes=hashlib.sha256(text.encode()).digest()[:16]))


def new_version(subject: str, number: int, schema_id: int, fields: Fields) -> Version:
    """Create a version that has no record yet."""
    key = key_of("SCHEMA", subject, version=number, magic=1)
    return Version(
        subject, number, schema_id, fields, schema.identity(fields), is_deleted=False, key=key, guid=_guid(fields)
    )


def key_of(kind: str, subject: str | None, **more: int) -> bytes:
    """Return a record key, exactly as Confluent's registry writes it."""
    return encoded({"keytype": kind, "subject": subject, **(more or {"magic": 0})})


def encoded(value: Any) -> bytes:
    """Encode compact JSON."""
    return json.dumps(value, separators=(",", ":"), ensure_ascii=False).encode(errors="backslashreplace")
