"""A source and a destination for the `dlt` package. They need the extra `dlt`.

dlt keeps a load in its local folder, with the state that says where to continue. If
that folder is lost, the next load extracts other rows, or the same ones in another order, and a topic cannot take back
what the lost load has appended. So the destination appends nothing to a table's topic until the store has all rows:

    1. begin     The load replaces the pipeline's load marker, provided that it was extracted from the stored state.
    2. stage     Each batch becomes one record of `dlt.staging.<hash>`. The load marker has the position in each file.
    3. seal      dlt's state and schema are stored. Until now, the next load would have discarded the batches.
    4. publish   Each batch is appended to its topic. Any run finishes this before it gets the state.

Each commit also writes the *load marker*, which has the load's progress, and fails if that has changed. The compacted
topic `dlt.pipelines` has three keys for each pipeline: `<dataset>/<pipeline>/marker`, `…/state` and `…/schema`.
"""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from hashlib import sha256
from itertools import islice
from typing import Annotated, Any, Final, Self, cast

import msgspec

from kafkalite import JSON, MSGPACK, Record, Store, Topic, Transaction, optional
from kafkalite.config import MAX_RECORD_BYTES, MIB
from kafkalite.errors import (
    OffsetConflictError,
    OffsetOutOfRangeError,
    UnsupportedError,
    UsageError,
)
from kafkalite.runtime.extras import Extra

with Extra(__name__, "dlt", error=ModuleNotFoundError):
    import dlt
    from dlt.common.configuration import NotResolved, configspec
    from dlt.common.configuration.container import Container
    from dlt.common.destination import Destination, DestinationCapabilitiesContext, client
    from dlt.common.destination.exceptions import DestinationTerminalException, DestinationUndefinedEntity
    from dlt.common.json import custom_encode, json
    from dlt.common.storages import FileStorage
    from dlt.common.storages.load_package import LoadPackageStateInjectableContext
    from dlt.destinations.impl.filesystem.filesystem import FilesystemClient
    from dlt.extract import DltResource

    from kafkalite.contrib.dlt_exports import DISCARD, inspecting

__all__ = ["destination", "source"]

BATCH_ROWS: Final = 2000
BATCH_BYTES: Final = MIB
EPOCH: Final = datetime.fromtimestamp(0, UTC)
LOAD_ID: Final = r"(\d{10}\.\d+)"


def source(
    store: Store,
    topic: str,
    *,
    key: Any = str,
    value: Any = JSON,
    max_records: int | None = None,
    skip_removed: bool = False,
    delete_incomplete: bool = False,
) -> DltResource:
    """Return a resource that extracts the records that were appended since the pipeline's last load.

    If two runs of a pipeline overlap, or two exports to one table, one of them fails before it changes anything. That
    takes a directory that both use: the destination if it is one, and otherwise dlt's data directory.

    Args:
        store: The open store.
        topic: The topic's name, which is also the resource's.
        key: The type or serde of keys, as for `Store.topic`.
        value: The type or serde of values.
        max_records: The most records that one run extracts from each partition.
        skip_removed: Whether to continue, instead of failing, if records were removed before they were extracted.
        delete_incomplete: Whether to delete the files that a lost load has left in the `filesystem` destination,
            instead of failing.
    """

    def rows() -> Iterator[Any]:
        """Yield batches of the rows that are new since the last run, and advance the positions in dlt's state."""
        raw = store.topic(topic, create=False)
        typed = store.topic(topic, key=key, value=optional(value), create=False)
        state = dlt.current.resource_state()
        if state.setdefault("topic_id", raw.topic_id) != raw.topic_id:
            raise _replaced(raw, "it was deleted and created again, or this is another store")

        # A partition's position has the "next" offset to extract, and the offset and the digest of the "last" record.
        ends = raw.end_offsets()
        starts = raw.beginning_offsets()
        initial_positions = {str(partition): {"next": start} for partition, start in starts.items()}
        positions = state.setdefault("partitions", initial_positions)
        _check_history(raw, positions)
        for partition, start in starts.items():
            position = positions.setdefault(str(partition), {"next": 0})
            if start > position["next"] and not skip_removed:
                raise OffsetOutOfRangeError(
                    f"offsets {position['next']} to {start - 1} of partition {partition} of topic {topic!r} were "
                    "removed before they were loaded: raise its retention, and pass skip_removed=True for one run"
                )

        # This follows the checks, because the files that it deletes may have the only copy of removed records.
        hints = _prepare_table(delete_incomplete)

        reads = []
        for partition, end in ends.items():
            start = max(positions[str(partition)]["next"], starts[partition])
            # Only "end" moves if compaction overtakes the read. It refers to this call, so all reads begin now.
            unread = typed.read(partition, start=start, until="end")
            reads.append((partition, start, end, islice(unread, max_records)))

        while reads:
            # Removing each read from the list frees its connection when the next one begins.
            partition, start, end, records = reads.pop(0)
            position = positions[str(partition)]
            count = 0
            last = start - 1
            while batch := list(islice(records, BATCH_ROWS)):
                count += len(batch)
                last = batch[-1].offset
                yield dlt.mark.with_hints(_rows(batch), hints)

            if count:
                position |= {"last": last, "digest": _digest(raw, partition, last)}
                _record_last_load()
            is_cut_short = count == max_records
            position["next"] = last + 1 if is_cut_short else max(last + 1, end)

    return dlt.resource(rows, name=topic, section="kafkalite", max_table_nesting=0)


def _naming() -> Any:
    return dlt.current.source_schema().naming


def _last_loads() -> Any:
    """Return the part of dlt's state that has the id of each table's last load."""
    return dlt.current.source_state().setdefault("kafkalite_loads", {})


def _record_last_load() -> None:
    """Make the current load the last one of the resource's table, unless the table's name depends on the rows."""
    table = dlt.current.resource().table_name
    if isinstance(table, str):
        load_id = dlt.current.load_package_state()["load_id"]
        _last_loads()[_naming().normalize_tables_path(table)] = load_id


def _prepare_table(delete_incomplete: bool) -> Any:
    """Make it safe to repeat the rows of a lost load. Return the hints that this takes."""
    pipeline = dlt.current.pipeline()
    resource = dlt.current.resource()
    if resource.limit:
        raise UnsupportedError("add_limit can drop records that count as extracted: pass max_records to the source")
    if isinstance(pipeline.destination, destination):
        return dlt.mark.make_hints()  # A store detects repeated and overlapping loads itself.

    selected = dlt.current.source().selected_resources.values()
    names = [other.name for other in selected if other.is_transformer and other.write_disposition == "append"]
    if names:
        raise UnsupportedError(
            f"a crash would repeat the rows of the transformers {names}: use add_map instead, or give them the write "
            "disposition 'merge'"
        )
    if not pipeline.destination:
        return dlt.mark.make_hints()

    is_appending = resource.write_disposition == "append"
    has_files = issubclass(pipeline.destination.client_class, FilesystemClient)
    table = None if callable(resource.table_name) else _naming().normalize_tables_path(resource.table_name)
    with inspecting(table) as announce_change:
        if is_appending and has_files:
            with suppress(DestinationUndefinedEntity):  # Nothing was loaded yet.
                _check_files(pipeline, table, delete_incomplete, announce_change)

    if is_appending and not has_files and pipeline.destination.capabilities().supported_merge_strategies:
        if "YieldMapItem" in repr(resource):  # The `repr` is the only public list of a resource's steps.
            raise UnsupportedError(
                "rows from add_yield_map share an offset: set the write disposition 'merge', and a primary key of your "
                "own"
            )
        return dlt.mark.make_hints(write_disposition="merge", primary_key=["_topic", "_partition", "_offset"])
    return dlt.mark.make_hints()


def _check_files(pipeline: dlt.Pipeline, table: str | None, delete: bool, announce_change: Callable[[], None]) -> None:
    """Find the files of loads that have stored neither their state nor their completion."""
    files = cast("FilesystemClient", pipeline.destination_client())
    if table is None or "{load_id}" not in files.config.layout:
        raise UnsupportedError(
            "the files of incomplete loads cannot be identified: use a fixed table name, and {load_id} in the layout"
        )

    stored = files.get_stored_state(pipeline.pipeline_name)
    pending_ids = [*pipeline.list_extracted_load_packages(), *pipeline.list_normalized_load_packages()]
    if stored and not pending_ids and stored.version_hash != _extracted_hash(pipeline.state):
        raise UsageError(f"the local state of pipeline {pipeline.pipeline_name!r} is not the stored one: {DISCARD}")
    completed_ids = re.findall(LOAD_ID, " ".join(files.list_table_files(files.schema.loads_table_name)))
    known_ids = pending_ids + completed_ids

    # Turn the layout's placeholders into a pattern for paths, whose only group is the load id.
    patterns = {"load_id": LOAD_ID, "file_id": "[0-9a-f]+"}
    layout = re.sub(
        r"\\{(\w+)\\}", lambda placeholder: patterns.get(placeholder[1], ".+"), re.escape(files.config.layout)
    )

    for path in files.list_table_files(table):
        match = re.search(layout, path.replace("\\", "/"))
        if match is None:
            continue  # dlt has not written this file.
        load_id = match[1]
        if load_id <= _last_loads().get(table, "") or load_id in known_ids:
            continue

        if not delete:
            raise UsageError(
                f"{path} is from a load that has not completed, and its rows would be loaded twice: "
                "pass delete_incomplete=True"
            )
        announce_change()  # This keeps the file's load from being resumed without the file.
        files.fs_client.rm(path)


def _extracted_hash(state: Any) -> Any:
    """Return the hash of the last state that a local state has put into a load, or was restored from."""
    return state["_local"].get("_last_extracted_hash")


def _check_history(raw: Topic[Any, Any], positions: dict[str, Any]) -> None:
    """Detect a restored store, which keeps its topic ids, but reuses offsets."""
    ends = raw.end_offsets(isolation_level="read_uncommitted")
    for partition, position in positions.items():
        if position["next"] > ends.get(int(partition), 0):
            raise _replaced(raw, f"partition {partition} ends before offset {position['next']}, as after a restore")
        if "last" in position and _digest(raw, int(partition), position["last"]) not in (None, position["digest"]):
            raise _replaced(raw, f"offset {position['last']} of partition {partition} has changed, as after a restore")


def _digest(raw: Topic[Any, Any], partition: int, offset: int) -> str | None:
    """Return a hash of the record at an offset, or None if it has been removed."""
    with suppress(OffsetOutOfRangeError):
        for record in raw.read(partition, start=offset, until=offset + 1):
            return sha256(repr((record.timestamp_ms, record.key, record.value)).encode()).hexdigest()
    return None


def _replaced(topic: Topic[Any, Any], reason: str) -> UsageError:
    return UsageError(f"topic {topic.name!r} was replaced since the last load ({reason}): load it into a new dataset")


def _rows(records: list[Record[Any, Any]]) -> list[dict[str, Any]]:
    """Convert records to rows. Raises `UsageError` if two fields of a row would share a column."""
    rows = [*map(_row, records)]
    column_of = _naming().normalize_identifier

    # Rows usually have the same fields, so each combination of names is checked only once.
    record_by_names = dict(zip(map(tuple, rows), records, strict=True))
    for names, record in record_by_names.items():
        field_by_column: dict[str, str] = {}
        for name in filter(str.strip, map(str, names)):
            other = field_by_column.setdefault(column_of(name), name)
            if other != name:
                raise UsageError(
                    f"{_location(record)} has the fields {other!r} and {name!r}, which dlt would store in one column: "
                    "load it into a new dataset with SCHEMA__NAMING=direct, or pass value=str"
                )
    return rows


def _location(record: Record[Any, Any]) -> str:
    return f"offset {record.offset} of partition {record.partition} of topic {record.topic!r}"


def _row(record: Record[Any, Any]) -> dict[str, Any]:
    """Return a record as a row: the fields of its value, and its metadata in columns that start with `_`."""
    value = _plain(record.value)
    if isinstance(value, dict):
        fields = value
    elif value is None:
        fields = {"_is_tombstone": True}
    else:
        fields = {"_value": value}

    timestamp = EPOCH + timedelta(milliseconds=record.timestamp_ms)
    row = {"_topic": record.topic, "_partition": record.partition, "_offset": record.offset, "_timestamp": timestamp}
    if record.key is not None:
        row["_key"] = _plain(record.key)
    if isinstance(value, dict) and not isinstance(record.value, dict):
        row["_type"] = type(record.value).__name__

    if reserved := sorted(row.keys() & fields.keys()):
        raise UsageError(f"{_location(record)} has the reserved fields {reserved}: pass value=str, or another class")
    return fields | row


def _plain(value: Any) -> Any:
    """Convert instances to dicts, and keep the types that dlt has columns for."""
    kept = (bytes, date, datetime, time, Decimal)
    return msgspec.to_builtins(value, builtin_types=kept, enc_hook=custom_encode)


class _LoadMarker(msgspec.Struct):
    """The progress of a pipeline's latest load. Its unpublished batches are at the offsets `start` to `end`."""

    load_id: str = ""
    files: dict[str, int] = {}
    """The number of staged rows of each unfinished file."""
    staging_id: str = ""
    """The topic id of the staging topic, which shows whether that was deleted and created again."""
    start: int = 0
    end: int = 0
    is_sealed: bool = False


class _Loads:
    """What a store knows about one pipeline, and the four steps of its loads."""

    def __init__(self, store: Store, name: str) -> None:
        self._store = store
        self._name = name
        self._documents = store.topic(
            "dlt.pipelines",
            key=str,
            partitions=1,
            key_index=True,
            cleanup_policy="compact",
            max_message_bytes=MAX_RECORD_BYTES,
        )
        staging = f"dlt.staging.{sha256(name.encode()).hexdigest()[:16]}"
        self._staging = store.topic(
            staging, value=MSGPACK, partitions=1, retention_ms=-1, max_message_bytes=MAX_RECORD_BYTES
        )

    def get(self, kind: str) -> Any:
        """Return the pipeline's "marker", "state" or "schema", or None if it is not stored."""
        record = self._documents.get(f"{self._name}/{kind}")
        if record is None or not record.value:
            return None
        return json.typed_loadb(record.value)

    @contextmanager
    def update(self, load_id: str | None = None) -> Iterator[tuple[Transaction, _LoadMarker]]:
        """Commit a transaction with the changed load marker, which must be that of `load_id`."""
        with self._store.transaction() as tx:
            record = tx.get(self._documents, f"{self._name}/marker")
            stored = record.value if record else None
            marker = msgspec.json.decode(stored or b"{}", type=_LoadMarker)
            before = msgspec.json.encode(marker)
            if load_id and (marker.load_id, marker.staging_id) != (load_id, self._staging.topic_id):
                raise _refusal(f"load {load_id} was superseded by another run, or its staged rows were deleted")

            yield tx, marker

            after = msgspec.json.encode(marker)
            if after != before:
                tx.send(self._documents, after, key=f"{self._name}/marker")

    def begin(self, load_id: str, files: list[str], base_hash: str | None) -> None:
        """Start a load of these files. `base_hash` identifies the state from which it was extracted."""
        self.publish()
        with self.update() as (_, marker):
            if marker.is_sealed and marker.load_id == load_id:
                return

            is_publishing = marker.is_sealed and marker.start < marker.end
            if is_publishing or (self.get("state") or {}).get("version_hash") != base_hash:
                raise _refusal(f"load {load_id} is outdated, because another run was faster or the store was restored")

            marker.load_id = load_id
            marker.files = dict.fromkeys(files, 0)
            marker.is_sealed = False
            marker.staging_id = self._staging.topic_id
            marker.start = self._staging.end_offsets()[0]
            marker.end = marker.start
        self._staging.delete_records({0: marker.start})

    def stage(self, load_id: str, file: str, topic: str, records: Iterator[tuple[bytes | None, bytes]]) -> None:
        """Append those records of a file to the staging topic that it does not have yet."""
        with self.update(load_id) as (_, marker):
            position = marker.files.get(file)
        if position is None:
            return  # The file is finished, or has dlt's state.

        records = islice(records, position, None)
        while True:
            batch = list(_take_batch(records))
            # The batch is tried on its topic now. After the seal, it would be too late to refuse a row.
            with self._store.transaction() as trial:
                self._send(trial, topic, batch)
                trial.abort()

            with self.update(load_id) as (tx, marker):
                if marker.files.pop(file, None) != position:
                    raise _refusal(f"another run is loading {file}")
                if not batch:
                    return  # This commits the load marker without the file.
                tx.send(self._staging, [topic, batch], expected_end_offset=marker.end)
                position += len(batch)
                marker.files[file] = position
                marker.end += 1

    def seal(self, load_id: str, **documents: Any) -> None:
        """Store dlt's state and schema. From this commit on, the staged batches will be published."""
        with self.update(load_id) as (tx, marker):
            if marker.files:
                raise _refusal(f"nothing of load {load_id} was appended, because {sorted(marker.files)} failed")
            marker.is_sealed = True
            for kind, document in documents.items():
                if document:
                    tx.send(self._documents, json.typed_dumpb(document), key=f"{self._name}/{kind}")

    def publish(self) -> None:
        """Append the batches of a sealed load to their topics. Several runs may do this at the same time."""
        while True:
            seen = _LoadMarker(**self.get("marker") or {})
            if not seen.is_sealed or seen.start >= seen.end:
                break
            if seen.staging_id != self._staging.topic_id:
                raise DestinationTerminalException(
                    f"topic {self._staging.name!r} was deleted with rows of load {seen.load_id}: use a new dataset"
                )
            self._publish_from(seen)

        if seen.staging_id == self._staging.topic_id:
            self._staging.delete_records({0: seen.start})

    def _publish_from(self, seen: _LoadMarker) -> None:
        """Publish the batches that a load marker names, until another run changes the load marker."""
        try:
            for record in self._staging.read(0, start=seen.start, until=seen.end):
                with self.update() as (tx, marker):
                    if marker != seen:
                        break
                    self._send(tx, *record.value)
                    marker.start += 1
                seen = marker
                self._staging.delete_records({0: marker.start})
        except OffsetConflictError, OffsetOutOfRangeError:
            # These errors are expected if another run has published the batch, and so has changed the load marker.
            self._store.flush()
            if _LoadMarker(**self.get("marker")) == seen:
                raise

    def _send(self, tx: Transaction, topic: str, batch: list[Any]) -> None:
        tx.send_many(self._store.topic(topic), [value for _, value in batch], keys=[key for key, _ in batch])


def _take_batch(records: Iterator[tuple[bytes | None, bytes]]) -> Iterator[tuple[bytes | None, bytes]]:
    size = 0
    for key, value in islice(records, BATCH_ROWS):
        yield key, value
        size += len(value)
        if size >= BATCH_BYTES:
            return


def _refusal(reason: str) -> DestinationTerminalException:
    return DestinationTerminalException(f"{reason}: {DISCARD}")


class _Job(client.RunnableLoadJob):
    """Stages the rows of one file of a load. dlt calls `run`."""

    _job_client: "_Client"

    def run(self) -> None:
        topic = ".".join(filter(None, [self._job_client.config.dataset_name, self.load_table_name]))
        try:
            with FileStorage.open_zipsafe_ro(self._file_path, "rb") as lines:
                self._job_client.loads().stage(self._load_id, self.job_id(), topic, self._records(lines))
        except UsageError as error:
            # dlt would retry an error of any other class.
            raise DestinationTerminalException(str(error)) from error

    def _records(self, lines: Iterable[bytes]) -> Iterator[tuple[bytes | None, bytes]]:
        """Yield a key and a JSON value for each row of the job's file. The key is None without a primary key."""
        columns = self._schema.get_table_columns(self.load_table_name, include_incomplete=True)
        key_names = sorted(name for name, column in columns.items() if column.get("primary_key"))
        has_nested_tables = any(table.get("parent") for table in self._schema.tables.values())
        variants = [name for name, column in columns.items() if column.get("variant")]

        for line in lines:
            row = dict.fromkeys(columns) | json.loadb(line)  # dlt omits null values from its files.
            # dlt moves a value of an unexpected type to a "variant" column. JSON needs none, so the value moves back.
            for name in variants:
                value = row.pop(name)
                if value is not None:
                    column, _, _ = name.rpartition(self._schema.naming.PATH_SEPARATOR)
                    row[column] = value

            key = _encoded_key(row, key_names) if key_names else None
            row.pop("_dlt_load_id", None)
            if not has_nested_tables:
                row.pop("_dlt_id", None)
            yield key, json.dumpb(row)


def _encoded_key(row: dict[str, Any], key_names: list[str]) -> bytes:
    """Return a row's primary key: a single string as text, and anything else as JSON."""
    if len(key_names) > 1:
        return json.dumpb([row[name] for name in key_names])
    key = row[key_names[0]]
    if isinstance(key, str):
        return key.encode()
    return json.dumpb(key)


@configspec
class _Configuration(client.DestinationClientDwhConfiguration):
    destination_type: Annotated[str, NotResolved()] = "kafkalite"
    dataset_name: Annotated[str | None, NotResolved()] = None  # type: ignore[assignment]

    def __str__(self) -> str:
        return "kafkalite"


class _Client(client.JobClientBase, client.WithStateSync):
    """The destination's side of dlt's interface. `_Loads` stores what its methods read and write."""

    config: _Configuration
    store: Store

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def loads(self, pipeline: str | None = None) -> _Loads:
        pipeline = pipeline or dlt.current.pipeline().pipeline_name
        return _Loads(self.store, f"{self.config.dataset_name or ''}/{pipeline}")

    def verify_schema(self, only_tables: Any = None, new_jobs: Any = None) -> Any:
        """Begin the load. dlt calls this before the first job, and not again when it resumes."""
        tables = super().verify_schema(only_tables, new_jobs)
        package = Container()[LoadPackageStateInjectableContext]

        for table in tables:
            mode = table["write_disposition"]
            if mode not in ("append", "skip"):
                raise _refusal(f"table {table['name']!r} has the write disposition {mode!r}, but must have 'append'")
        if package.state.get("dropped_tables") or package.state.get("truncated_tables"):
            raise _refusal("a topic cannot be refreshed, dropped or truncated, only loaded again as a new dataset")
        names = dlt.current.pipeline().schema_names
        if len(names) > 1:
            # The rows and the state of several sources would be in separate loads.
            raise _refusal(f"the sources {sorted(names)} cannot share one pipeline, and need a pipeline each")

        base = json.typed_loads(package.storage.load_pipeline_state(package.load_id)[0] or "")
        files = [job.job_id() for job in new_jobs if job.table_name != self.schema.state_table_name]
        self.loads().begin(package.load_id, files, _extracted_hash(base))
        return tables

    def create_load_job(self, table: Any, file_path: str, load_id: str, restore: bool = False) -> _Job:  # noqa: ARG002
        return _Job(file_path)

    def complete_load(self, load_id: str) -> None:
        loads = self.loads()
        schema = self.schema
        package = dlt.current.load_package_state()["state"]
        info = [schema.version_hash, schema.name, schema.version, schema.ENGINE_VERSION, package["created_at"]]
        loads.seal(load_id, state=package.get("pipeline_state"), schema=[*info, json.dumps(schema.to_dict())])
        loads.publish()
        self.store.flush()

    def get_stored_state(self, pipeline_name: str) -> client.StateInfo | None:
        loads = self.loads(pipeline_name)
        if not loads.get("marker") and not dlt.current.pipeline().has_pending_data:
            # This makes dlt clear its local folder, which belongs to an earlier store.
            raise DestinationUndefinedEntity(pipeline_name)
        state = loads.get("state")
        loads.publish()
        return client.StateInfo(**state) if state else None

    def get_stored_schema(self, schema_name: str | None = None) -> Any:
        stored = self.loads().get("schema")
        if not stored:
            return None
        info = client.StorageSchemaInfo(*stored)
        return info if schema_name in (None, info.schema_name) else None

    def get_stored_schema_by_hash(self, version_hash: str) -> Any:
        info = self.get_stored_schema()
        return info if info and info.version_hash == version_hash else None

    def initialize_storage(self, truncate_tables: Iterable[str] | None = None) -> None:
        pass

    def is_storage_initialized(self) -> bool:
        return self.loads().get("marker") is not None

    def drop_storage(self) -> None:
        raise UnsupportedError("dlt cannot drop topics: call store.delete_topic, and load into a new dataset")


class destination(Destination[_Configuration, _Client]):  # noqa: N801  (as dlt names its own)
    """A destination that appends each table's rows to the topic of its name, as JSON, exactly once.

    Args:
        store: The open store. Only dlt omits it, when it inspects a pipeline's local folder.
        **options: dlt's options of every destination, such as `naming_convention`.
    """

    spec = _Configuration
    client_class = _Client

    def __init__(self, store: Store | None = None, **options: Any) -> None:
        super().__init__(**{"destination_name": "kafkalite"} | options)
        self._store = store

    def _raw_capabilities(self) -> DestinationCapabilitiesContext:
        capabilities = DestinationCapabilitiesContext.generic_capabilities("jsonl", "direct")
        capabilities.supported_loader_file_formats = ["jsonl"]
        capabilities.max_table_nesting = 0
        capabilities.loader_parallelism_strategy = "sequential"
        return capabilities

    def client(self, schema: dlt.Schema, initial_config: Any = None) -> _Client:
        """Return the object through which dlt loads."""
        if not isinstance(self._store, Store):
            raise UsageError(f"{self._store!r} is not an open store: pass destination(kafkalite.connect(...))")
        created = super().client(schema, initial_config)
        created.store = self._store
        return created
