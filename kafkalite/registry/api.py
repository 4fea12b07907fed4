"""The handlers of Confluent's REST API. Each is a pure function from the state to a response and new records.

`fields` are a schema with its type and references.
"""

import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from time import thread_time
from typing import Any, Final, NamedTuple, NoReturn
from urllib.parse import unquote

from kafkalite.registry import api_error, schema
from kafkalite.registry.api_error import ApiError
from kafkalite.registry.schema import Fields
from kafkalite.registry.subjects import Change, RegistryState, Version, encoded, key_of, new_version

MAX_COMPARISON_SECONDS: Final = 1.0
"""The CPU time limit for the compatibility checks of one request. Other requests wait meanwhile."""
LEVELS: Final[Mapping[str, tuple[bool, bool]]] = {
    "NONE": (False, False),
    "BACKWARD": (True, False),
    "FORWARD": (False, True),
    "FULL": (True, True),
    "BACKWARD_TRANSITIVE": (True, False),
    "FORWARD_TRANSITIVE": (False, True),
    "FULL_TRANSITIVE": (True, True),
}
"""Whether new schemas must read old records, and old schemas new records. TRANSITIVE levels check all versions, and the
others only the latest.
"""
DEFAULT_LEVEL: Final = "BACKWARD"
WRITABLE: Final = "READWRITE"
MODES: Final = (WRITABLE, "READONLY")
MAX_VERSION: Final = 2**31 - 1
ALL_CONTEXTS: Final = ":*:"
"""The prefix that clients use to search all contexts. Contexts are not supported here."""
PARAMETERS: Final = frozenset(
    ("deleted", "deletedOnly", "deleted_only", "latestOnly", "subjectPrefix", "offset", "limit")
) | {"permanent", "verbose", "defaultToGlobal"}
"""The query parameters that handlers read, besides `format`. Confluent's Python client sends `deleted_only`."""
INERT_PARAMETERS: Final = frozenset(
    ("normalize", "subject", "referenceFormat", "reference_format", "recursive", "aliases", "force")
)
"""These change nothing: schemas are always compared normalized, and there are no contexts, aliases or IMPORT mode."""
UNSUPPORTED_FIELDS: Final = ("id", "version", "schemaTagsToAdd", "schemaTagsToRemove", "propagateSchemaTags")
"""The fields of a registration that are refused."""


class Request(NamedTuple):
    """A request: the path segments that match each `*` of its route, the query parameters, and the body."""

    path: Sequence[str]
    query: Mapping[str, str]
    body: Any = None

    def flag(self, name: str) -> bool:
        """Return whether a query parameter is true."""
        return self.query.get(name, "").lower() == "true"

    @property
    def is_deleted_only(self) -> bool:
        """Whether a list must have only soft-deleted entries."""
        return self.flag("deletedOnly") or self.flag("deleted_only")

    def page(self, entries: list[Any]) -> list[Any]:
        """Return the part of a list that `offset` and `limit` select. A limit below 1 means none."""
        offset = self.query.get("offset", "0")
        limit = self.query.get("limit", "-1")
        if not re.fullmatch(r"\d{1,10} -?\d{1,10}", f"{offset} {limit}"):
            raise ApiError(400, f"Invalid offset {offset!r} or limit {limit!r}: use integers, and an offset from 0")

        remaining = entries[int(offset) :]
        return remaining[: int(limit)] if int(limit) > 0 else remaining

    def check_query(self) -> None:
        """Raise `ApiError` if a query parameter asks for something that no handler does."""
        for name, value in self.query.items():
            allowed = ("serialized", "default") if name == "format" else ("false",)
            if name not in PARAMETERS | INERT_PARAMETERS and value.lower() not in allowed:
                _refuse(f"The query parameter {name}={value}")


def _refuse(what: str) -> NoReturn:
    raise ApiError(422, f"{what} is not supported by kafkalite's schema registry: omit it")


Outcome = tuple[Any, Sequence[Change]]
"""The JSON response, or bytes to send as they are, and the records to append before it is sent."""


def route(method: str, path: str) -> tuple[Callable[[RegistryState, Request], Outcome], list[str]]:
    """Return the handler of a request, and the path segments that match `*`. Raises `ApiError`."""
    parts = [unquote(part) for part in path.strip("/").split("/")]
    other_methods = []
    for (route_method, pattern), handler in ROUTES.items():
        segments = pattern.split("/")
        if len(segments) != len(parts):
            continue
        pairs = list(zip(segments, parts, strict=True))
        if not all(segment in ("*", part) for segment, part in pairs):
            continue
        if route_method == method:
            return handler, [part for segment, part in pairs if segment == "*"]
        other_methods.append(route_method)

    if other_methods:
        raise ApiError(405, f"HTTP 405 Method Not Allowed: use {' or '.join(other_methods)}")
    raise ApiError(404, f"HTTP 404 Not Found: kafkalite's schema registry does not support {path}")


# Subjects and versions


def _list_subjects(subjects: RegistryState, request: Request) -> Outcome:
    return request.page(_subject_names(subjects, request)), ()


def _subject_names(subjects: RegistryState, request: Request) -> list[str]:
    prefix = request.query.get("subjectPrefix", "").removeprefix(ALL_CONTEXTS)
    names = subjects.names(deleted=request.is_deleted_only or request.flag("deleted"))
    excluded = subjects.names() if request.is_deleted_only else ()
    return [name for name in names if name.startswith(prefix) and name not in excluded]


def _list_versions(subjects: RegistryState, request: Request) -> Outcome:
    deleted = request.is_deleted_only or request.flag("deleted")
    subjects.version(request.path[0], None, deleted=deleted)  # raises for an unknown subject
    versions = subjects.versions(request.path[0], deleted=deleted)
    if request.is_deleted_only:
        versions = [version for version in versions if version.is_deleted]
    return request.page([version.number for version in versions]), ()


def _version_of(subjects: RegistryState, request: Request, *, deleted: bool = False) -> Version:
    """Return the version in the path. `latest` is the newest one that is not deleted, whatever the request includes."""
    subject, text = request.path
    if _is_latest(text):
        return subjects.version(subject, None)
    if not (text.isdecimal() and len(text) < 11 and 0 < int(text) <= MAX_VERSION):
        raise ApiError(
            api_error.INVALID_VERSION, f"The specified version '{text}' is not a valid version id: use 1 … or latest"
        )
    return subjects.version(subject, int(text), deleted=deleted or request.flag("deleted"))


def _is_latest(text: str) -> bool:
    return text.lower() in ("latest", "-1")


def _sent_schema(
    subjects: RegistryState, request: Request, versions: Sequence[Version]
) -> tuple[Fields, Version | None]:
    """Return the request's schema, and the newest of these versions that has it. Any other schema must be valid."""
    fields = schema.from_request(request.body, subjects.dependencies_of, subjects.latest_number)
    version = subjects.find(fields, reversed(versions))
    if version is None:
        schema.check(fields, subjects.dependencies_of(fields))
    return fields, version


def _get_version(subjects: RegistryState, request: Request) -> Outcome:
    return _describe(subjects, request, _version_of(subjects, request)), ()


def _get_text(subjects: RegistryState, request: Request) -> Outcome:
    return _text(subjects, request, _version_of(subjects, request)), ()


def _get_referrers(subjects: RegistryState, request: Request) -> Outcome:
    return request.page(subjects.referrers_of(_version_of(subjects, request))), ()


def _describe(subjects: RegistryState, request: Request, version: Version) -> dict[str, Any]:
    return {"schemaType": schema.AVRO, "guid": version.guid, **version.as_json(_fields(subjects, request, version))}


def _fields(subjects: RegistryState, request: Request, version: Version) -> Fields:
    """Return a version's schema. Protobuf is text, unless the client asked for a descriptor or sent one."""
    fields = {name: value for name, value in version.fields.items() if name != schema.DESCRIPTOR}
    has_descriptor = isinstance(request.body, dict) and schema.is_serialized(request.body)
    if fields.get("schemaType") == schema.PROTOBUF and (has_descriptor or request.query.get("format") == "serialized"):
        fields["schema"] = schema.compiled(version.fields, subjects.dependencies_of)[schema.DESCRIPTOR]
    return fields


def _text(subjects: RegistryState, request: Request, version: Version) -> Any:
    """Return the response that is only the schema: bytes for Protobuf, and otherwise its JSON."""
    fields = _fields(subjects, request, version)
    if fields.get("schemaType") == schema.PROTOBUF:
        return fields["schema"].encode()
    return schema.document(fields["schema"])


def look_up_schema(subjects: RegistryState, request: Request) -> Outcome:
    """Return the version of a subject that has the request's schema."""
    (subject,) = request.path
    _, version = _sent_schema(subjects, request, subjects.versions(subject, deleted=request.flag("deleted")))
    subjects.version(subject, None, deleted=request.flag("deleted"))  # raises for an unknown subject
    if version is None:
        raise ApiError(api_error.SCHEMA_NOT_FOUND, "Schema not found")
    return _describe(subjects, request, version), ()


def register(subjects: RegistryState, request: Request) -> Outcome:
    """Add the request's schema to a subject, unless it is there already."""
    (subject,) = request.path
    _check_subject(subject)
    versions = subjects.versions(subject)
    fields, version = _sent_schema(subjects, request, versions)
    for name in UNSUPPORTED_FIELDS:
        value = request.body.get(name)
        if value and (name, value) != ("id", -1):
            _refuse(f"The field {name!r} of a registration")
    if version is not None:
        return _describe(subjects, request, version), ()

    _check_writable(subjects, subject)
    differences = _differences(subjects, subject, fields, versions)
    if differences:
        raise ApiError(
            api_error.INCOMPATIBLE,
            f"Schema being registered is incompatible with an earlier schema for subject '{subject}', "
            f"compatibility {_level(subjects, subject)}: {'; '.join(differences)}",
        )

    # A schema that any subject already has keeps its id and its GUID.
    known = subjects.find(fields, subjects.all_versions())
    number = max((earlier.number for earlier in subjects.versions(subject, deleted=True)), default=0) + 1
    if known is None:
        version = new_version(subject, number, subjects.next_id(), fields)
    else:
        version = new_version(subject, number, known.schema_id, fields)._replace(guid=known.guid)
    return _describe(subjects, request, version), [version.change(is_deleted=False)]


def _check_subject(subject: str) -> None:
    if not subject.strip() or not subject.isprintable():
        raise ApiError(api_error.INVALID_SUBJECT, f"The specified subject {subject!r} is not a valid subject.")


def _delete_subject(subjects: RegistryState, request: Request) -> Outcome:
    """Soft-delete a subject, or remove a soft-deleted one with `permanent`. Respond with its version numbers."""
    (subject,) = request.path
    _check_writable(subjects, subject)
    visible = subjects.versions(subject)
    versions = subjects.versions(subject, deleted=True)
    subjects.version(subject, None, deleted=True)  # raises for an unknown subject

    if request.flag("permanent"):
        if visible:
            raise ApiError(
                api_error.SUBJECT_NOT_SOFT_DELETED,
                f"Subject '{subject}' was not deleted first before being permanently deleted",
            )
        return [version.number for version in versions], [(version.key, None) for version in versions]

    if not visible:
        raise ApiError(
            api_error.SUBJECT_SOFT_DELETED, f"Subject '{subject}' was soft deleted. Set permanent=true to delete it"
        )

    _check_unreferenced(subjects, visible)
    last = visible[-1].number
    changes: list[Change] = [(key_of("DELETE_SUBJECT", subject), encoded({"subject": subject, "version": last}))]
    if subject in subjects.levels:
        changes.append((key_of("CONFIG", subject), None))
    if subject in subjects.modes:
        changes.append((key_of("MODE", subject), None))
    return [version.number for version in visible], changes


def _delete_version(subjects: RegistryState, request: Request) -> Outcome:
    version = _version_of(subjects, request, deleted=True)
    _check_writable(subjects, version.subject)
    label = f"Subject '{version.subject}' Version {version.number}"

    if request.flag("permanent"):
        if not version.is_deleted:
            raise ApiError(
                api_error.VERSION_NOT_SOFT_DELETED, f"{label} was not deleted first before being permanently deleted"
            )
        return version.number, [(version.key, None)]

    if version.is_deleted:
        raise ApiError(
            api_error.VERSION_SOFT_DELETED, f"{label} was soft deleted. Set permanent=true to delete permanently"
        )
    _check_unreferenced(subjects, [version])
    return version.number, [version.change(is_deleted=True)]


def _check_unreferenced(subjects: RegistryState, versions: Iterable[Version]) -> None:
    for version in versions:
        referrers = subjects.referrers_of(version)
        if referrers:
            raise ApiError(
                api_error.IS_REFERENCED,
                f"One or more references exist to the schema {version.subject} {version.number}: "
                f"from the ids {referrers}",
            )


# Schemas by id


def _with_id(subjects: RegistryState, request: Request) -> list[Version]:
    """Return the versions that have the id or GUID in the path."""
    text = request.path[0].lower()
    versions = sorted(version for version in subjects.all_versions() if text in (str(version.schema_id), version.guid))
    if not versions:
        raise ApiError(api_error.SCHEMA_NOT_FOUND, f"Schema {text} not found")
    return versions


def _visible_with_id(subjects: RegistryState, request: Request) -> list[Version]:
    return [version for version in _with_id(subjects, request) if request.flag("deleted") or not version.is_deleted]


def _get_schema(subjects: RegistryState, request: Request) -> Outcome:
    version = _with_id(subjects, request)[0]
    return {"guid": version.guid, **_fields(subjects, request, version)}, ()


def _get_schema_text(subjects: RegistryState, request: Request) -> Outcome:
    return _text(subjects, request, _with_id(subjects, request)[0]), ()


def _get_subjects_of_schema(subjects: RegistryState, request: Request) -> Outcome:
    return request.page(sorted({version.subject for version in _visible_with_id(subjects, request)})), ()


def _get_versions_of_schema(subjects: RegistryState, request: Request) -> Outcome:
    versions = request.page(_visible_with_id(subjects, request))
    return [{"subject": version.subject, "version": version.number} for version in versions], ()


def _list_schemas(subjects: RegistryState, request: Request) -> Outcome:
    names = _subject_names(subjects, request)
    versions = []
    for name in names:
        of_subject = subjects.versions(name, deleted=request.flag("deleted"))
        versions += of_subject[-1:] if request.flag("latestOnly") else of_subject
    page = request.page(versions)
    return [_describe(subjects, request, version) for version in page], ()


# Compatibility


def _level(subjects: RegistryState, subject: str) -> str:
    level = subjects.levels.get(subject) or subjects.levels.get(None) or DEFAULT_LEVEL
    return level if level in LEVELS else DEFAULT_LEVEL


def _differences(subjects: RegistryState, subject: str, fields: Fields, versions: Sequence[Version]) -> list[str]:
    """Explain how a new schema violates the subject's compatibility level with respect to these versions."""
    level = _level(subjects, subject)
    reads_old, is_read_by_old = LEVELS[level]
    messages: list[str] = []
    deadline = thread_time() + MAX_COMPARISON_SECONDS

    def is_timed_out() -> bool:
        return thread_time() > deadline

    compared = versions if level.endswith("_TRANSITIVE") else versions[-1:]
    for version in compared:
        if is_timed_out():
            return [*messages, f"the schemas are too large to be compared in {MAX_COMPARISON_SECONDS:g} s"]
        if reads_old:
            difference = schema.difference(fields, version.fields, subjects.dependencies_of, is_timed_out)
            if difference:
                messages.append(f"the new schema cannot read version {version.number}: {difference}")
        if is_read_by_old:
            difference = schema.difference(version.fields, fields, subjects.dependencies_of, is_timed_out)
            if difference:
                messages.append(f"version {version.number} cannot read the new schema: {difference}")
    return messages


def _test_version(subjects: RegistryState, request: Request) -> Outcome:
    subject, text = request.path
    if _is_latest(text) and not subjects.versions(subject):
        return _test(subjects, request, [])  # any schema is compatible with a new subject
    return _test(subjects, request, [_version_of(subjects, request)])


def _test_versions(subjects: RegistryState, request: Request) -> Outcome:
    return _test(subjects, request, subjects.versions(request.path[0]))


def _test(subjects: RegistryState, request: Request, versions: Sequence[Version]) -> Outcome:
    """Respond whether the request's schema is compatible with these versions."""
    fields, _ = _sent_schema(subjects, request, subjects.versions(request.path[0]))
    differences = _differences(subjects, request.path[0], fields, versions)
    response: dict[str, Any] = {"is_compatible": not differences}
    if request.flag("verbose"):
        response["messages"] = differences
    return response, ()


# Settings


def _subject_or_all(request: Request) -> str | None:
    return request.path[0] if request.path else None


def _get_level(subjects: RegistryState, request: Request) -> Outcome:
    subject = _subject_or_all(request)
    if subject is not None and subject not in subjects.levels and not request.flag("defaultToGlobal"):
        raise ApiError(api_error.NO_LEVEL, f"Subject '{subject}' does not have subject-level compatibility configured")
    return {"compatibilityLevel": _level(subjects, subject or "")}, ()


def _set_level(_: RegistryState, request: Request) -> Outcome:
    """Set the compatibility level of the subject in the path, or the global one if the path has none."""
    for subject in request.path:
        _check_subject(subject)
    settings = request.body if isinstance(request.body, dict) else {}
    for name, value in settings.items():
        if value and name not in ("compatibility", "compatibilityLevel"):  # clients send back what they read
            _refuse(f"The setting {name!r}")

    requested = settings.get("compatibility")
    level = requested.upper() if isinstance(requested, str) else None
    if level not in LEVELS:
        raise ApiError(api_error.INVALID_LEVEL, f"Invalid compatibility level {requested!r}: use {', '.join(LEVELS)}")
    key = key_of("CONFIG", _subject_or_all(request))
    return {"compatibility": level}, [(key, encoded({"compatibilityLevel": level}))]


def _delete_level(subjects: RegistryState, request: Request) -> Outcome:
    response, _ = _get_level(subjects, request)
    return response, [(key_of("CONFIG", _subject_or_all(request)), None)]


def _mode(subjects: RegistryState, subject: str) -> str:
    return subjects.modes.get(subject) or subjects.modes.get(None) or WRITABLE


def _check_writable(subjects: RegistryState, subject: str) -> None:
    mode = _mode(subjects, subject)
    if mode != WRITABLE:
        raise ApiError(api_error.READ_ONLY, f"Subject {subject} is in {mode} mode: set it to {WRITABLE} first")


def _get_mode(subjects: RegistryState, request: Request) -> Outcome:
    subject = _subject_or_all(request)
    if subject is not None and subject not in subjects.modes and not request.flag("defaultToGlobal"):
        raise ApiError(api_error.NO_MODE, f"Subject '{subject}' does not have subject-level mode configured")
    return {"mode": _mode(subjects, subject or "")}, ()


def _set_mode(_: RegistryState, request: Request) -> Outcome:
    for subject in request.path:
        _check_subject(subject)
    mode = request.body.get("mode") if isinstance(request.body, dict) else None
    if mode not in MODES:
        raise ApiError(api_error.INVALID_MODE, f"Invalid mode {mode!r}: use {' or '.join(MODES)}")
    return {"mode": mode}, [(key_of("MODE", _subject_or_all(request)), encoded({"mode": mode}))]


def _delete_mode(subjects: RegistryState, request: Request) -> Outcome:
    response, _ = _get_mode(subjects, request)
    return response, [(key_of("MODE", _subject_or_all(request)), None)]


ROUTES: Final[Mapping[tuple[str, str], Callable[[RegistryState, Request], Outcome]]] = {
    ("GET", ""): lambda *_: ({}, ()),
    ("GET", "subjects"): _list_subjects,
    ("POST", "subjects/*"): look_up_schema,
    ("DELETE", "subjects/*"): _delete_subject,
    ("GET", "subjects/*/versions"): _list_versions,
    ("POST", "subjects/*/versions"): register,
    ("GET", "subjects/*/versions/*"): _get_version,
    ("DELETE", "subjects/*/versions/*"): _delete_version,
    ("GET", "subjects/*/versions/*/schema"): _get_text,
    ("GET", "subjects/*/versions/*/referencedby"): _get_referrers,
    ("GET", "schemas"): _list_schemas,
    ("GET", "schemas/types"): lambda *_: (list(schema.LANGUAGES), ()),
    ("GET", "schemas/guids/*"): _get_schema,
    ("GET", "schemas/ids/*"): _get_schema,
    ("GET", "schemas/ids/*/schema"): _get_schema_text,
    ("GET", "schemas/ids/*/subjects"): _get_subjects_of_schema,
    ("GET", "schemas/ids/*/versions"): _get_versions_of_schema,
    ("POST", "compatibility/subjects/*/versions"): _test_versions,
    ("POST", "compatibility/subjects/*/versions/*"): _test_version,
    ("GET", "config"): _get_level,
    ("PUT", "config"): _set_level,
    ("DELETE", "config"): _delete_level,
    ("GET", "config/*"): _get_level,
    ("PUT", "config/*"): _set_level,
    ("DELETE", "config/*"): _delete_level,
    ("GET", "mode"): _get_mode,
    ("PUT", "mode"): _set_mode,
    ("GET", "mode/*"): _get_mode,
    ("PUT", "mode/*"): _set_mode,
    ("DELETE", "mode/*"): _delete_mode,
}
"""The handlers by method and path. Each `*` matches one path segment, which is passed in `Request.path`."""
