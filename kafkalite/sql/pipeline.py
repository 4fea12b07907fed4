"""Runs a streaming query: chunks of the source go in, and changes of the result come out.

The SELECT runs once per chunk. Over a stream and without groups, its rows are the changes. Over a table, the state
remembers which keys are part of the result, so that an update or a tombstone can take back the old row. `aggregation`
and `window` explain the rest.

A stream's tombstones are rows only if the query names a column that shows them. Otherwise they are skipped, or copied
to a target that keeps the keys. A tombstone has no fields, so only the conditions on its metadata can exclude it.
ksqlDB drops it at any WHERE, which leaves deleted rows in the target.

A chunk changes the state only if all of it succeeds. If it fails, each half is tried, until the record that fails is
found.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import timedelta
from itertools import islice
from operator import itemgetter
from typing import Any, Final, NamedTuple, TypeVar

import duckdb
import pyarrow as pa

from kafkalite.errors import OffsetOutOfRangeError, QueryError, UnsupportedError
from kafkalite.formats.tables.chunk import CHUNK_RECORDS, Chunk
from kafkalite.formats.tables.kinds import quoted
from kafkalite.formats.tables.layout import METADATA_COLUMNS
from kafkalite.formats.tables.readers import MAX_OFFSET, offset_ranges, read_ranges
from kafkalite.runtime.log import log as get_logger
from kafkalite.sql.aggregation import AggregateGroup, Aggregation
from kafkalite.sql.columns import check, explain, usage
from kafkalite.sql.database import Interruptible
from kafkalite.sql.event_time import IDLE, EventTime
from kafkalite.sql.fillers import watch_fillers
from kafkalite.sql.inputs import RECORD_ID, Input, JoinedTable, record_name
from kafkalite.sql.ksql import PSEUDOCOLUMNS
from kafkalite.sql.output import Output, RecordOutput, Rows
from kafkalite.sql.plan import Plan
from kafkalite.sql.state import GROUP, ROW, QueryState
from kafkalite.sql.stored import prune
from kafkalite.sql.stream import TopicStream
from kafkalite.sql.syntax import Node, expression, parse, qualified, replace, text_of, walk
from kafkalite.sql.table import SKIP_HINT, Condition, TopicTable
from kafkalite.sql.window import START_COLUMN, TIME_COLUMN, Observation

T = TypeVar("T")

log: Final = get_logger("kafkalite.sql")

Types = dict[str, dict[str, str]]
"""The column types of a query, by topic."""
DATA_ERRORS: Final = (duckdb.DataError, duckdb.InvalidInputException, duckdb.BinderException)
"""The errors of DuckDB that a record can cause, unlike a lack of memory."""


class PipelineStep(NamedTuple):
    """The outcome of some records, or of closing windows."""

    changes: Sequence[Any] = ()
    records: Chunk | None = None
    late: Chunk | None = None
    """The records that were late for a window, if there are any."""
    invalid: int = 0
    """The number of invalid records that were read with nulls, because the query names `_error`."""
    error: QueryError | None = None
    """Why one record, or the row of one group, was left out."""


class TableRow(NamedTuple):
    """The state of a row of the source table that is part of the result."""

    partition: int
    offset: int
    texts: Any
    """Its partial aggregates, if the query has groups."""


class Pipeline:
    """A streaming query with its positions and its state.

    Attributes:
        columns: The names of the result's columns. Empty while they depend on a topic that has no records.
        aggregation: The groups, once the query is bound to its columns.
        lag: The number of unread offsets after the last call of `steps`.
    """

    def __init__(
        self, database: duckdb.DuckDBPyConnection, plan: Plan, output: Output, types: Types, idle: timedelta = IDLE
    ) -> None:
        """`types` are those of an earlier run. Raises `QueryError` or `UnsupportedError`."""
        self._database = database
        self._plan = plan
        self._output = output
        self._interruptible = Interruptible(database)
        self.stream = TopicStream(plan.source)
        self.state = QueryState()
        self.event_time: EventTime[int] | None = None
        if plan.window is not None:
            source = plan.source
            self.event_time = EventTime(idle, lambda _: watch_fillers(source.store, source.name), lambda _: source.name)
        self.columns: tuple[str, ...] = ()
        self.aggregation: Aggregation | None = None
        self.lag = 0

        words = _names_to_decode(plan, output)
        copies_bytes = output.is_stored and plan.is_copy and not _uses_rows(plan)
        has_star = plan.has_star and not copies_bytes
        self._inputs = {
            topic.name: Input(
                database,
                topic,
                words,
                types.get(topic.name),
                has_star=has_star,
                is_pinned=output.is_stored,
                accepts_invalid=_reads_error(plan, alias),
            )
            for alias, topic in plan.topics.items()
        }
        self._source, *others = self._inputs.values()
        self._joined = [JoinedTable(database, topic_input) for topic_input in others]

        self._windows: dict[int, list[bytes]] = {}
        """The groups of each open window, by its start."""
        self._query = ""
        """The SQL to run for each chunk. It is empty until the query is bound."""
        self._tombstone_query = ""
        """The SQL that selects the tombstones to copy. It is empty if none are copied."""
        self._has_warned = False
        """Whether a timestamp ahead of the clock was logged."""
        self._has_results = False
        """Whether this run or an earlier one has processed records."""
        self._interruptible(self._prepare)

    @property
    def types(self) -> Types:
        """The column types, which a later run has to start with."""
        return {
            name: topic_input.layout.types()
            for name, topic_input in self._inputs.items()
            if not topic_input.is_provisional
        }

    # Binding the query to the columns

    def _prepare(self) -> None:
        """Bind the query. A column that is missing may be one that the sample did not show."""
        self._add_placeholders()
        for is_last_try in (False, True):
            for joined in self._joined:
                joined.create()
            try:
                self._bind()
            except duckdb.BinderException as error:
                if self._source.placeholders:  # nothing can be processed before the columns are known anyway
                    self._query = ""
                    self.columns = ()
                    return
                if is_last_try:
                    raise self._explained(error) from error
            else:
                return

            for topic_input in self._inputs.values():
                topic_input.topic.scan_fields(topic_input.layout)

    def _inputs_without_fields(self) -> list[Input]:
        """Return the inputs whose fields are unknown, because they have neither records nor declared columns."""
        provisional = (topic_input for topic_input in self._inputs.values() if topic_input.is_provisional)
        return [topic_input for topic_input in provisional if not topic_input.topic.declares_fields]

    def _add_placeholders(self) -> None:
        """Assume that each unknown name is a column of a topic that has no records yet."""
        empty = self._inputs_without_fields()
        if not empty:
            return

        plan = self._plan
        inputs = {alias.lower(): self._inputs[topic.name] for alias, topic in plan.topics.items()}
        # An alias is not a column, unless its own expression uses that name, as in `round(amount) AS amount`.
        aliases = {
            item["alias"].lower()
            for item in plan.node["select_list"]
            if all(part.get("column_names", [""])[0].lower() != item["alias"].lower() for part in walk(item))
        }

        for part in walk(plan.node):
            first, *rest = part.get("column_names") or [START_COLUMN]
            if rest and first.lower() in inputs:
                candidates = [inputs[first.lower()]]
                name = rest[0]
            else:
                candidates = list(inputs.values())
                name = first

            taken = {column.lower() for candidate in candidates for column in candidate.columns}
            if not rest:
                taken |= aliases
            owner = next((candidate for candidate in candidates if candidate in empty), None)
            if owner is not None and name.lower() not in taken and name != START_COLUMN:
                if name.lower() in PSEUDOCOLUMNS:
                    raise QueryError(f"column {quoted(name)} not found in topic {owner.topic.name!r}")
                owner.placeholders.append(name)

    def _bind(self) -> None:
        """Create the source's view with its current columns, and generate the SQL to run for each chunk."""
        database = self._database
        plan = self._plan
        source = self._source
        self._register(source.layout.schema.empty_table(), [])
        window_items = [] if plan.window is None else [plan.window.starts()]
        source.create_view(source.relation, *window_items)

        node = qualified(plan.node, {alias: self._inputs[topic.name].columns for alias, topic in plan.topics.items()})
        check(plan.node, {name: topic_input.layout for name, topic_input in self._inputs.items()})
        if plan.window is not None:
            node = self._with_window(node, plan.window.columns())
        names = database.sql(text_of(database, node)).columns

        if plan.is_aggregated:
            self.aggregation = Aggregation(database, plan, node, names)
            node = self.aggregation.result
            ids = ['"#id"']
        else:
            ids = [f"{quoted(plan.alias)}.{name}" for name in RECORD_ID]
        id_items = [expression(database, text) for text in ids]
        self._query = self._output.bind(database, node, id_items, self.aggregation)
        database.sql(self._query)  # raises if it is invalid

        keeps_keys = isinstance(self._output, RecordOutput) and self._output.keeps_keys
        if keeps_keys and not plan.is_stateful and not source.layout.shows_tombstones:
            self._tombstone_query = self._tombstone_select(node, ids)
        has_unknown_columns = plan.has_star and self._inputs_without_fields()
        self.columns = () if has_unknown_columns else tuple(names)

    def _tombstone_select(self, node: Node, ids: Sequence[str]) -> str:
        """Return the SELECT of the positions of the records that might satisfy WHERE, judging by their metadata."""
        alias = self._plan.alias.lower()
        topic = self._plan.source.name
        metadata = [path for name in METADATA_COLUMNS for path in ([name], [alias, name])]

        def without_fields(condition: Node) -> Node | None:
            """Replace a condition that uses fields with NULL, for unknown. AND, OR and NOT are kept."""
            if condition["type"] in ("CONJUNCTION_AND", "CONJUNCTION_OR", "OPERATOR_NOT"):
                return None
            columns = [part for part in walk(condition) if part["class"] in ("COLUMN_REF", "STAR")]
            is_known = all(part.get("column_names", [])[:2] in metadata for part in columns)
            if not is_known:
                return expression(self._database, "NULL")
            # A condition on the fields may have guarded a cast, so an error counts as unknown too.
            return expression(self._database, "try(x)") | {"children": [condition]}

        text = f"SELECT {', '.join(ids)} FROM {quoted(topic)} {quoted(alias)} WHERE coalesce(NULL, true)"
        select = parse(self._database, text)
        if node["where_clause"] is not None:
            select["where_clause"]["children"][0] = replace(node["where_clause"], without_fields)
        return text_of(self._database, select)

    def _with_window(self, node: Node, columns: Mapping[str, str]) -> Node:
        """Group by the window too. A stored row always says which window it belongs to."""
        items = node["select_list"]
        groups = node["group_expressions"]
        if self._output.is_stored and all(part.get("column_names") != [START_COLUMN] for part in walk(items)):
            names = ("window_start", "window_end")
            items = [*items, *(expression(self._database, columns[name]) | {"alias": name} for name in names)]
        if node["aggregate_handling"] == "STANDARD_HANDLING":
            groups = [*groups, expression(self._database, quoted(START_COLUMN))]
            node = node | {"group_expressions": groups, "group_sets": [list(range(len(groups)))]}
        return node | {"select_list": items}

    def _register(self, table: pa.Table, times_ms: list[int]) -> None:
        """Make these rows the source's content for the next SELECT. `times_ms` are their event times."""
        if self.event_time is not None:
            table = table.append_column(TIME_COLUMN, pa.array(times_ms, pa.int64()))
        self._source.register(table)

    def _explained(self, error: Exception) -> QueryError:
        message = str(error).partition("\n\nLINE ")[0]  # the line is from the rewritten query
        layouts = {name: topic_input.layout for name, topic_input in self._inputs.items()}
        return explain(QueryError(message), self._plan.words, layouts)

    # Starting

    def start(self, positions: Mapping[int, int], saved: Mapping[bytes, bytes], *, has_results: bool = False) -> None:
        """Continue with the positions and the state of an earlier run, if there was one."""
        self._has_results = has_results
        self.state.load(saved)
        if self.event_time is not None:
            for group_id in self.state.keys(GROUP):
                self._index_window(group_id, AggregateGroup(*self.state.get(group_id)).texts)
        self.stream.seek(positions)

        # Skip the records at the start of each partition that WHERE certainly excludes.
        condition = self._interruptible(self._condition)
        if condition is not None:
            raw = self._plan.source.raw
            positions = self.stream.positions
            available = offset_ranges(raw)
            unread = {number: range(start, available[number].stop) for number, start in positions.items()}
            ranges = prune(raw, unread, condition)
            self.stream.seek({number: max(positions[number], offsets.start) for number, offsets in ranges.items()})

    def _condition(self) -> Condition | None:
        """Return the part of WHERE that tells which records need not be read, such as `_timestamp > now()`."""
        plan = self._plan
        source = self._source
        words = {word.lower() for word in plan.words}
        # DuckDB folds a condition on a column of type NULL to a constant, although later records may have values.
        is_folded = source.is_provisional or any(name.lower() in words for name in source.layout.unknown)
        mentions_position = bool(words & {"_timestamp", "_offset"})
        if is_folded or self._joined or plan.source.is_compacted or plan.window or not mentions_position:
            return None

        # Run the query over a table without records, to see which filter DuckDB passes to the scan.
        conditions: list[Condition | None] = []

        def record_condition(condition: Condition | None) -> list[Chunk]:
            conditions.append(condition)
            return []

        table = TopicTable(source.layout, record_condition)
        self._database.from_arrow(table).create_view(source.relation)
        self._database.execute(text_of(self._database, plan.node)).fetchall()
        if conditions:
            return conditions[0]
        return None

    # Processing

    def steps(self, *, waits: bool = True, is_finite: bool = False) -> Iterator[PipelineStep]:
        """Process the next chunk if one arrives soon and `waits` is true, and close the windows that are due.

        The positions move past the records of a step when the caller asks for the next step. If the run `is_finite`,
        a partition without unread records is idle at once.

        Raises:
            QueryError: The query cannot continue, whichever record comes next.
            OffsetOutOfRangeError: Records or a tombstone were removed before the query read them.
        """
        # If a partition ran ahead in time, all windows between it and the others would stay open.
        is_merged = self._output.merges_partitions or self.event_time is not None
        if not waits:
            chunk = None
        elif is_merged:
            chunk = self.stream.poll_merged()
        else:
            chunk = self.stream.poll()

        if chunk is not None:
            self._interruptible(lambda: self._update_inputs(chunk))
            all_indexes = range(len(chunk.partitions))
            for step in self._bisect_failures(all_indexes, lambda indexes: self._try_records(chunk, indexes)):
                yield step
                assert step.records is not None
                self.stream.advance(step.records)

        lags = self.stream.lags()
        self.lag = sum(lags.values())
        if not lags and self.stream.may_have_missed_tombstone:
            self._check_tombstones()

        aggregation = self.aggregation
        if self.event_time is not None:
            self.event_time.advance(self.stream.positions, lags, is_finite=is_finite)
            yield from self._close_windows(self.event_time.watermark_ms)
        elif (chunk is not None or not lags) and aggregation is not None and not aggregation.width and self._query:
            group_id = aggregation.id_of([])
            if self.state.get(group_id) is None:  # a query without GROUP BY has a row even without records
                yield from self._emit({group_id: aggregation.empty()})

    def refresh(self) -> Iterator[PipelineStep]:
        """Emit the row of every group again, because the select list or HAVING has changed."""
        if self.aggregation is not None and self._plan.is_updating:
            yield from self._emit(
                {group_id: AggregateGroup(*self.state.get(group_id)) for group_id in self.state.keys(GROUP)}
            )

    def _update_inputs(self, chunk: Chunk) -> None:
        """Prepare for a chunk: infer a provisional source's columns, and catch up with the joined tables."""
        if self._source.is_provisional and (chunk.without_tombstones().partitions or not self._query):
            self._source.reset()
            self._prepare()

        types = self.types
        if changed := [joined.input for joined in self._joined if joined.update()]:
            for topic_input in changed:
                self._check_widening(topic_input, types.get(topic_input.topic.name, {}))
            try:
                self._bind()
            except duckdb.BinderException as error:
                raise self._explained(error) from error

        for joined in self._joined:
            joined.check_rows()

    def _check_widening(self, columns: Input, before: Mapping[str, str]) -> None:
        """Raise if earlier results would have been different with a column's new type, as 1 becomes '1.0' in text."""
        if not self._has_results:
            return
        for name, kind in columns.layout.types().items():
            has_changed = before.get(name, kind) not in (kind, "NULL")
            is_fractional = has_changed and kind.startswith(("DOUBLE", "DECIMAL"))
            if is_fractional and name.lower() in self._plan.type_dependent_names:
                raise QueryError(
                    f"column {quoted(name)} of topic {columns.topic.name!r} would change from {before[name]} to "
                    f"{kind}, and with it the results so far: cast it before you use it, as in {quoted(name)}::{kind}"
                )

    def _bisect_failures(
        self, items: Sequence[T], attempt: Callable[[Sequence[T]], PipelineStep]
    ) -> Iterator[PipelineStep]:
        """Yield the step of all items or, if that has an error, the steps of each half."""
        step = self._interruptible(lambda: attempt(items))
        if step.error is None or len(items) == 1:
            yield step
        else:
            yield from self._bisect_failures(items[: len(items) // 2], attempt)
            yield from self._bisect_failures(items[len(items) // 2 :], attempt)

    def _try_records(self, whole: Chunk, indexes: Sequence[int]) -> PipelineStep:
        """Process these records of a chunk, and return a failure as the step's `error`.

        The error names the first record. That is the one that failed once `_bisect_failures` has narrowed it down.
        """
        chunk = whole if len(indexes) == len(whole.partitions) else whole.pick(indexes)
        types = self._source.layout.types()
        version = self._source.layout.version
        try:
            return self._apply(chunk)
        except (*DATA_ERRORS, QueryError, UnsupportedError) as cause:
            error = self._explained(cause)

        if self._source.layout.version != version:  # a record that is left out must not widen a column
            self._source.reset(types)
            self._bind()
        name = record_name(self._plan.source.name, chunk, 0)
        if name not in str(error):
            error = QueryError(f"{name}: {error}")
        return PipelineStep(records=chunk, error=error)

    def _apply(self, chunk: Chunk) -> PipelineStep:
        """Process records. If this raises, the state is unchanged."""
        source = self._plan.source
        if source.is_compacted:
            current = self._latest_rows(chunk)
        elif self._tombstone_query or self._source.layout.shows_tombstones:
            current = chunk
        else:
            current = chunk.without_tombstones()
        observed = None
        if self.event_time is not None and self._plan.window is not None:
            observed = Observation(self.event_time, self._plan.window, current)

        types = self._source.layout.types()
        table, invalid = self._source.decode(current)
        if invalid and not self._source.accepts_invalid:
            index = min(invalid)
            raise QueryError(f"{record_name(source.name, current, index)}: {invalid[index]}. {SKIP_HINT}")
        if self._source.is_changed:
            self._check_widening(self._source, types)
            self._bind()

        values = current.columns.values
        hides_tombstones = source.is_compacted or (self._tombstone_query and not all(values))
        live = [value is not None for value in values] if hides_tombstones else None
        live_rows = table if live is None else table.filter(pa.array(live))
        self._register(live_rows, observed.times_ms if observed else [])

        if source.is_compacted:
            changes = self._table_changes(current, table)
        elif self.aggregation is not None:
            changes = self._group_changes(self.aggregation.merge(self.state, self.aggregation.partial_rows(), ()))
        else:
            changes = self._stream_changes(chunk, table, live)

        late = None
        if observed is not None:
            observed.apply()
            late = current.pick(observed.late) if observed.late else None
            if observed.future and not self._has_warned:
                self._has_warned = True
                name = record_name(source.name, current, observed.future[0])
                log.warning(
                    "%s is over a minute in the future: it counts in its window, but closes no other window", name
                )
        self._has_results = True
        return PipelineStep(changes, chunk, late, len(invalid))

    def _stream_changes(self, chunk: Chunk, table: pa.Table, live: list[bool] | None) -> list[Any]:
        """Return the changes of a query over a stream and without groups, in the order of their records.

        If the chunk has tombstones to copy, `live` is false for each of them.
        """
        rows = self._database.execute(self._query).fetchall()
        if self._joined:  # a join may change the order
            rows = [row for _, row in sorted(zip(_indexes(chunk, rows), rows, strict=True), key=itemgetter(0))]
        changes = self._output.changes(Rows(rows, None, lambda: chunk.pick(_indexes(chunk, rows))))
        if live is None:
            return changes

        assert isinstance(self._output, RecordOutput)
        self._register(table.filter(pa.array([not is_live for is_live in live])), [])
        deleted = _indexes(chunk, self._database.execute(self._tombstone_query).fetchall())
        indexed_changes = list(zip(_indexes(chunk, rows), changes, strict=True))
        indexed_changes += self._output.tombstones(chunk, deleted)
        return [change for _, change in sorted(indexed_changes, key=itemgetter(0))]

    # A table as the source

    def _latest_rows(self, chunk: Chunk) -> Chunk:
        """Return the last record of each key. Raises `QueryError` if a record does not identify a row."""
        last_indexes: dict[bytes, int] = {}
        partitions = chunk.partitions
        offsets = chunk.columns.offsets
        for index, key in enumerate(chunk.columns.keys):
            if key is None:
                raise QueryError("a record of a table needs a key")
            earlier_index = last_indexes.pop(key, None)
            if earlier_index is None:
                old = self.state.get(ROW + key)
            else:
                old = (partitions[earlier_index], offsets[earlier_index])
            if old is not None and old[0] != partitions[index]:
                raise QueryError(
                    f"the key {key!r} is also in partition {old[0]}, so the table has two rows for it: DROP the "
                    "query, and use `kafkalite topic repartition` to move each key to one partition"
                )
            last_indexes[key] = index
        if len(last_indexes) == len(partitions):
            return chunk
        return chunk.pick(list(last_indexes.values()))

    def _table_changes(self, chunk: Chunk, table: pa.Table) -> list[Any]:
        """Replace the old rows of a chunk's keys with the new ones that the query selects."""
        keys: Sequence[Any] = chunk.columns.keys
        old = [self.state.get(ROW + key) for key in keys]
        aggregation = self.aggregation
        rows = self._database.execute(self._query).fetchall() if aggregation is None else aggregation.partial_rows()
        indexes = _indexes(chunk, rows)
        new = {
            index: TableRow(row[-2], row[-1], None if aggregation is None else row[1])
            for index, row in zip(indexes, rows, strict=True)
        }

        if aggregation is not None:
            changes = self._group_changes(aggregation.merge(self.state, rows, [row[2] for row in old if row]))
        else:
            gone = [index for index, row in enumerate(old) if row is not None and index not in new]

            def identities() -> list[tuple[Any, ...]]:
                values = table["_key"].take(pa.array(gone, pa.int64())).to_pylist()
                return [
                    tuple(value if name in self._key_columns() else None for name in self.columns) for value in values
                ]

            changes = self._output.changes(Rows(rows, [keys[index] for index in indexes], lambda: chunk.pick(indexes)))
            changes += self._output.retractions([keys[index] for index in gone], identities)

        for index, key in enumerate(keys):
            self.state.put(ROW + key, new.get(index))
        return changes

    def _key_columns(self) -> Collection[str]:
        """Return the names under which the result may have the source's key."""
        items = self._plan.node["select_list"]
        return {"_key", *(item["alias"] for item in items if item.get("column_names", [""])[-1].lower() == "_key")}

    def _check_tombstones(self) -> None:
        """Raise if a row of the result no longer has any record: compaction has removed its unread tombstone."""
        source = self._plan.source
        missing = {key[len(ROW) :] for key in self.state.keys(ROW)}
        ranges = {number: range(offsets.start, MAX_OFFSET) for number, offsets in offset_ranges(source.raw).items()}
        for batch in read_ranges(source.raw, ranges if missing else {}):
            missing.difference_update(batch.keys)

        starts = {}
        if "delete" in source.raw.settings["cleanup_policy"]:
            starts = source.raw.beginning_offsets()
        for key in missing:
            partition, offset, _ = self.state.get(ROW + key)
            if offset >= starts.get(partition, 0):  # otherwise retention has removed it, which deletes no row
                raise OffsetOutOfRangeError(
                    f"the query has missed a tombstone: the key {key!r} of topic {source.name!r}, partition "
                    f"{partition}, offset {offset} was deleted and compacted while the query was behind. DROP the "
                    "query and create it again, and raise the topic's delete_retention_ms"
                )
        self.stream.may_have_missed_tombstone = False

    # Groups

    def _group_changes(self, groups: Mapping[bytes, AggregateGroup], *, is_closing: bool = False) -> list[Any]:
        """Return the changes for the new versions of these groups, and then put them into the state."""
        aggregation = self.aggregation
        database = self._database
        assert aggregation is not None
        live = {group_id: group for group_id, group in groups.items() if aggregation.has_rows(group)}
        rows = []
        if live and (is_closing or self._plan.is_updating):
            aggregation.load(live)
            rows = database.execute(self._query).fetchall()

        selected = {row[-1] for row in rows}
        gone = {group_id: group for group_id, group in groups.items() if group.is_emitted and group_id not in selected}

        def identities() -> list[Any]:
            aggregation.load(gone)
            if not gone:
                return []
            return database.execute(text_of(database, aggregation.identity)).fetchall()

        changes = self._output.changes(Rows(rows, [groups[row[-1]].key for row in rows]))
        changes += self._output.retractions([group.key for group in gone.values()], identities)

        for group_id, (key, _, texts) in groups.items():
            if self.event_time is not None and self.state.get(group_id) is None:
                self._index_window(group_id, texts)
            if group_id in live:
                self.state.put(group_id, (key, group_id in selected, texts))
            else:
                self.state.put(group_id, None)
        return changes

    def _index_window(self, group_id: bytes, texts: Sequence[Any]) -> None:
        """Add a group to its open window, whose start is the last grouping expression."""
        assert self.aggregation is not None
        self._windows.setdefault(int(texts[self.aggregation.width - 1]), []).append(group_id)

    def _emit(self, groups: Mapping[bytes, AggregateGroup]) -> Iterator[PipelineStep]:
        """Yield the rows of groups that no record has changed."""

        def attempt(group_ids: Sequence[bytes]) -> PipelineStep:
            try:
                return PipelineStep(
                    self._group_changes({group_id: groups[group_id] for group_id in group_ids}, is_closing=True)
                )
            except (*DATA_ERRORS, QueryError) as cause:
                key = groups[group_ids[0]].key.decode(errors="backslashreplace")
                return PipelineStep(error=QueryError(f"the row of the group {key}: {self._explained(cause)}"))

        remaining = iter(groups)
        while group_ids := list(islice(remaining, CHUNK_RECORDS)):
            yield from self._bisect_failures(group_ids, attempt)

    def _close_windows(self, watermark_ms: int) -> Iterator[PipelineStep]:
        """Emit the final rows of the windows that the watermark has passed, and free their state."""
        window = self._plan.window
        assert window is not None
        starts = sorted(start for start in self._windows if window.closing_time_ms(start) <= watermark_ms)
        group_ids = [group_id for start in starts for group_id in self._windows.pop(start)]
        if self._plan.select.is_final:
            yield from self._emit({group_id: AggregateGroup(*self.state.get(group_id)) for group_id in group_ids})
        for group_id in group_ids:
            self.state.put(group_id, None)


def _names_to_decode(plan: Plan, output: Output) -> set[str]:
    """Return the names that the query uses, and the metadata columns that the pipeline itself needs."""
    names = set(plan.words)
    needs_key_bytes = plan.is_aggregated or (output.is_stored and len(plan.topics) > 1)
    if needs_key_bytes and "_key" in map(str.lower, plan.words):
        names.add("_key_bytes")
    if plan.source.is_compacted and not output.is_stored:
        names.add("_key")
    if plan.window is not None:
        names.add("_timestamp")
    return names


def _reads_error(plan: Plan, alias: str) -> bool:
    """Return whether a query names the column `_error` of the topic with this alias."""
    paths = ([name.lower() for name in part.get("column_names", ())] for part in walk(plan.node))
    return any(path in (["_error"], [alias.lower(), "_error"]) for path in paths)


def _uses_rows(plan: Plan) -> bool:
    """Return whether a query uses columns that it does not name outside of its select list."""
    return usage(plan.node | {"select_list": []}, ()).has_star


def _indexes(chunk: Chunk, rows: Sequence[Any]) -> list[int]:
    """Return the index of each row's record. A row ends with its partition and offset."""
    positions = zip(chunk.partitions, chunk.columns.offsets, strict=True)
    indexes = {position: index for index, position in enumerate(positions)}
    return [indexes[row[-2:]] for row in rows]
