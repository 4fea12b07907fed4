"""CREATE, INSERT INTO, DROP and SHOW QUERIES: the statements that read or change the `catalog`.

A persistent query is stored as a `Definition`. Its `sources[0]` is the
topic that it follows, and the other sources are joined tables. A `Claim` takes a query over, and fences whoever
held it before.
"""

import re
import secrets
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import msgspec

from kafkalite import Store, config
from kafkalite.errors import (
    ConfigError,
    GroupNotFoundError,
    ProducerFencedError,
    QueryError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.records.dead_letter import check_target
from kafkalite.formats.tables.declared import KEY_PREFIX
from kafkalite.formats.tables.readers import offset_ranges
from kafkalite.sql import catalog, unnamed_inserts
from kafkalite.sql.catalog import Catalog, Definition, claim_query
from kafkalite.sql.claim import Claim
from kafkalite.sql.columns import declared_types
from kafkalite.sql.database import Interruptible, connect
from kafkalite.sql.ksql import SPELLINGS
from kafkalite.sql.late import HEADER_BYTES
from kafkalite.sql.persistent import COUNTS, Compiled, committed_offsets
from kafkalite.sql.pipeline import Types, log
from kafkalite.sql.plan import Plan, as_literals, current_time
from kafkalite.sql.statement import Create, Drop, Parameters, Select
from kafkalite.sql.topics import AnyTopic, RawTopic, referenced_topics

POLICIES: Final = ("raise", "skip", "dead_letter")

MAX_CLAIMS: Final = 5
"""How often a statement tries to claim a query that a runner keeps taking back."""
QUERY_OPTIONS: Final = ("on_error", "dead_letter")
QUERY_ID: Final = re.compile(r"[A-Za-z0-9._-]+")
QUERY_COLUMNS: Final = {
    **dict.fromkeys(("name", "status", "source", "target"), "VARCHAR"),
    **dict.fromkeys(("lag", *COUNTS), "BIGINT"),
    **dict.fromkeys(("error", "sql"), "VARCHAR"),
}


def show_queries(store: Store) -> list[dict[str, Any]]:
    """Return a row with the `QUERY_COLUMNS` for each persistent query."""
    rows = []
    for _, definition in sorted(Catalog(store).queries.items()):
        checkpoint = catalog.last_checkpoint(store, definition)
        if checkpoint is None:
            status = "new"
            error = None
            counts = {}
        else:
            status = "failed" if checkpoint.error else "ok"
            error = checkpoint.error
            counts = checkpoint.counts

        row = {
            "name": definition.name,
            "status": status,
            "source": definition.sources[0],
            "target": definition.target,
            "lag": lag_of(store, definition),
            **{name: counts.get(name, 0) for name in COUNTS},
            "error": error,
            "sql": definition.sql,
        }
        rows.append(row)
    return rows


def lag_of(store: Store, definition: Definition) -> int | None:
    """Return the number of offsets that a query has yet to read, or None if its source was deleted."""
    try:
        ranges = offset_ranges(store.topic(definition.sources[0], create=False))
    except UnknownTopicError:
        return None
    lags = {progress.partition: progress.lag or 0 for progress in committed_offsets(store, definition)}
    return sum(lags.get(partition, len(offsets)) for partition, offsets in ranges.items())


# CREATE … AS and INSERT INTO


class Creation:
    """A statement that defines a persistent query."""

    def __init__(
        self, store: Store, statement: Create, sql: str, parameters: Parameters, handles: Sequence[AnyTopic]
    ) -> None:
        """Check all that does not depend on other queries."""
        assert isinstance(statement.body, Select)
        if statement.body.limit is not None:
            raise UnsupportedError("LIMIT is not supported in a persistent query: stop the query when its lag is 0")
        self._store = store
        self._statement = statement
        self._parameters = parameters
        self._handles = handles
        self._target = _topic_name(store, statement.name)

        is_insert = statement.kind == "INSERT"
        allowed_options = (*QUERY_OPTIONS, "query_id") if is_insert else QUERY_OPTIONS
        self._settings = _topic_settings(store, statement, self._target, allowed_options)
        literals = as_literals(parameters)
        now = current_time()
        self._plan = plan = self._plan_of(statement.body, literals, now)
        plan.check_new()

        options = statement.options
        name = self._target
        if is_insert:
            name = options.get("query_id", f"insert_{self._target}_from_{plan.source.name}")
        if "query_id" in options and not QUERY_ID.fullmatch(name):
            raise ConfigError(f"query_id={name!r} is not valid: use only the characters a-z A-Z 0-9 . _ -")
        on_error, dead_letter = _error_policy(options, name)
        self.definition = Definition(
            name=name,
            id=secrets.token_hex(6),
            kind=statement.kind,
            sql=sql.strip(),
            select=statement.body,
            parameters=literals,
            now=now,
            sources=list(dict.fromkeys(topic.name for topic in plan.topics.values())),
            target=self._target,
            on_error=on_error,
            dead_letter=dead_letter,
            types={},
            typed=[topic.name for topic in plan.topics.values() if topic.needs_handle],
            upcast=[topic.name for topic in plan.topics.values() if topic.has_upcast],
            reads_table=plan.source.is_compacted,
            end_offsets=plan.source.raw.end_offsets(),
            clears_target=False,
        )

        self._check_kind()
        is_table = plan.is_updating or (plan.is_aggregated and statement.kind != "STREAM")
        self._policy = _policy(self._settings, is_table=is_table, is_windowed=plan.window is not None)

    def _plan_of(self, select: Select, literals: Mapping[str, str], now: str) -> Plan:
        with connect() as database:
            return Interruptible(database)(lambda: Plan(database, self._store, select, literals, now, self._handles))

    def _check_kind(self) -> None:
        """Raise unless the statement, the query's result and the target agree on being a stream or a table."""
        plan = self._plan
        kind = self._statement.kind
        if kind == "STREAM" and plan.is_updating:
            reason = "has groups" if plan.is_aggregated else f"reads the compacted topic {plan.source.name!r}"
            raise UnsupportedError(f"the query {reason}, so later rows replace earlier ones: use CREATE TABLE")
        if kind == "TABLE" and not plan.is_stateful:
            raise UnsupportedError(
                "the query has no groups and reads a stream, so its result is a stream: use CREATE STREAM. For the "
                "latest row of each key, create a compacted topic and INSERT INTO it"
            )

        target = catalog.existing(self._store, self._target)
        settings = self._settings if target is None else target.settings
        policy = settings.get("cleanup_policy")
        if policy is None:  # The target will be created with the policy that the query needs.
            return

        is_compacted = "compact" in policy
        if not is_compacted and (plan.is_updating or kind == "TABLE"):
            raise UnsupportedError(
                f"later rows of this query replace earlier ones, but the topic {self._target!r} is not compacted: use "
                f"another target, or `kafkalite topic alter` to set cleanup.policy=compact"
            )
        if is_compacted and kind == "STREAM":
            raise UnsupportedError(f"the topic {self._target!r} is compacted, so it is a table: use INSERT INTO")

    def execute(self) -> str:
        """Store the definition, and return a message. Afterwards `definition` is the one that the store has."""
        return _despite_runners(self._execute)

    def _execute(self) -> str:
        """Make one attempt at `execute`. Raises `ProducerFencedError` if the claim is lost."""
        store = self._store
        name = self.definition.name
        store.producer().close()  # raises if the store is read-only
        before = Catalog(store)
        if (message := self._unchanged(before)) is not None:
            return message
        if name.lower() in before.queries:
            self._checked(before)  # an invalid statement must not disturb the running query

        with claim_query(store, name) as claim:
            current = Catalog(store)
            if (message := self._unchanged(current)) is not None:
                return message

            earlier_group = None
            if self.definition.kind == "INSERT" and name.lower() not in current.queries:
                earlier_group = unnamed_inserts.find_group(store, self.definition, self._parameters)
            if earlier_group is not None:
                self.definition = unnamed_inserts.continued(store, self.definition, self._plan, earlier_group)

            definition, compiled = self._checked(current)
            target = self._create_topics(definition, compiled.output.copied_formats)
            records: dict[bytes, bytes | None] = {catalog.key_of(name): msgspec.json.encode(definition)}
            if definition.kind != "INSERT" and not current.is_declared(target):
                records |= catalog.columns_record(target, compiled.target_columns(), is_fixed=False)
            _write(store, claim, records)
        self.definition = definition
        old = current.queries.get(name.lower())
        if old is not None and old.id != definition.id:
            _delete_progress(store, old.group_id, old.state_topic)
        if old is not None and definition.kind == "INSERT" and old.select != definition.select:
            log.info("replaced the SQL of the query %r, which was: %s", name, old.sql)
        if earlier_group is not None:
            _delete_progress(store, earlier_group, state_topic=earlier_group)

        if definition.revision:
            return f"Replaced the query {name}. It continues at the same offsets."
        message = f"Created the query {name}. Run it with `kafkalite sql STORE --run` or `kafkalite serve --sql`."
        if not definition.clears_target and any(offset_ranges(target).values()):
            message += f" The topic {target.name} keeps its earlier records, and the query starts from the beginning."
        return message

    def _unchanged(self, current: Catalog) -> str | None:
        """Return a message if the store already has what the statement asks for. Raise if it has another query."""
        new = self.definition
        old = current.queries.get(new.name.lower())
        if old is None:
            return None
        if self._statement.if_exists == "fail" and new.kind != "INSERT":
            raise QueryError(f"the query {old.name!r} already exists: use CREATE OR REPLACE, IF NOT EXISTS, or DROP it")

        is_same = self._is_same(old)
        if new.kind == "INSERT" and not is_same and not self._corrects(old):
            raise QueryError(
                f"the query {old.name!r} already exists with different SQL, and a new one would process all records "
                f"again:\n    {old.sql}\nTo run both, name this one: INSERT INTO {self._statement.name} "
                f"WITH (query_id = 'name') SELECT …. To start over, first run DROP QUERY \"{old.name}\""
            )

        has_same_options = (old.on_error, old.dead_letter) == (new.on_error, new.dead_letter)
        if self._statement.if_exists == "keep" or (is_same and has_same_options):
            self.definition = old
            return f"The query {old.name} already exists."
        return None

    def _corrects(self, old: Definition) -> bool:
        """Return whether this INSERT replaces one that has stopped. There is no INSERT OR REPLACE to say so."""
        new = self.definition
        if (old.kind, old.target, old.sources) != (new.kind, new.target, new.sources):
            return False
        checkpoint = catalog.last_checkpoint(self._store, old)
        return checkpoint is not None and checkpoint.error is not None

    def _is_same(self, old: Definition) -> bool:
        """Return whether a stored query is this one, apart from its options."""
        new = self.definition
        if (old.kind, old.target, old.sources) != (new.kind, new.target, new.sources):
            return False
        return self._old_plan(old).is_same(self._plan)

    def _old_plan(self, old: Definition) -> Plan:
        return self._plan_of(old.select, old.parameters, self.definition.now)

    def _checked(self, current: Catalog) -> tuple[Definition, Compiled]:
        """Return the definition to store, and its compiled form. Raise if the query cannot run."""
        store = self._store
        new = self.definition
        old = current.queries.get(new.name.lower())
        _check_no_cycle(new, [query for query in current.queries.values() if query is not old])
        checkpoint = None if old is None else catalog.last_checkpoint(store, old)
        if old is None:
            new = msgspec.structs.replace(new, clears_target=self._is_reusing_table(current))
        else:
            kept = {"name": old.name, "id": old.id, "now": old.now, "clears_target": old.clears_target}
            if new.kind == "INSERT":
                kept["start_offsets"] = old.start_offsets
            new = msgspec.structs.replace(new, **kept, revision=old.revision + 1)

        types: Types = {}
        if old is not None and checkpoint is not None:
            types = old.types | checkpoint.types
        compiled = Compiled(store, new, types, self._handles, **self._settings)

        reason = None
        if old is not None and checkpoint is not None:
            reason = self._state_mismatch(old, compiled, types)
        if reason is not None and checkpoint is not None and checkpoint.counts.get("read"):
            raise QueryError(
                f"the state of the query {new.name!r} does not fit the new SQL: {reason}. DROP it and create it again, "
                "which processes all records again"
            )
        if reason is not None:  # it has processed nothing yet, so it can start over
            new = msgspec.structs.replace(new, id=self.definition.id, clears_target=new.kind == "TABLE")
        return msgspec.structs.replace(new, types=compiled.pipeline.types), compiled

    def _is_reusing_table(self, current: Catalog) -> bool:
        """Return whether the target is a table with rows of a dropped query. Raise if it has any other records.

        The new query deletes the old rows of a table. Those of a stream would remain, and be written a second time.
        """
        target = catalog.existing(self._store, self._target)
        kind = self._statement.kind
        if kind == "INSERT" or target is None or not any(offset_ranges(target).values()):
            return False
        entry = current.columns(target)
        is_result = entry is not None and not entry["fixed"] and not entry["imported"]
        if not is_result or any(query.target == target.name for query in current.queries.values()):
            raise QueryError(f"the topic {target.name!r} already has records: choose another name, or use INSERT INTO")
        if kind == "STREAM":
            raise QueryError(
                f"the topic {target.name!r} has the rows of a dropped query, and a new one would write them again: "
                f'choose another name, or start over with DROP STREAM "{target.name}" DELETE TOPIC. To change a query '
                "and keep its rows, use CREATE OR REPLACE instead of dropping it"
            )
        return True

    def _state_mismatch(self, old: Definition, new: Compiled, types: Types) -> str | None:
        """Return why the new query cannot continue with the state and the offsets of the old one, if it cannot."""
        if len({(query.sources[0], query.kind, query.reads_table) for query in (old, self.definition)}) > 1:
            return "its source or its kind has changed"
        if self._old_plan(old).is_corrected_by(self._plan):
            return None

        old_signature = None
        if self._old_plan(old).is_aggregated:
            old_signature = _state_signature(Compiled(self._store, old, types, self._handles))
        if old_signature != _state_signature(new):
            return "only the select list and HAVING can change, and only if they use the same aggregates"
        if new.plan.source.is_compacted and not new.plan.is_aggregated:
            return "the rows that it has written would no longer be those of the query"
        return None

    def _create_topics(self, definition: Definition, formats: Mapping[str, str]) -> RawTopic:
        """Create the dead letter topic and the target if they are missing, and return the target.

        `formats` has `key_format` and `value_format` if the query copies those parts of the source's records.
        """
        source = self._plan.source.raw
        size = source.settings["max_message_bytes"]
        settings = {"partitions": source.partition_count, "max_message_bytes": size, **formats, **self._settings}
        settings["cleanup_policy"] = self._policy
        if definition.dead_letter is not None:
            letter_settings = {"max_message_bytes": size + HEADER_BYTES}
            letters = catalog.open_or_create(self._store, definition.dead_letter, **letter_settings)
            check_target(letters.name, letters.settings, {source.name: source.settings})
        return catalog.open_or_create(self._store, definition.target, **settings)


def _state_signature(compiled: Compiled) -> object:
    """Return a value that is equal for queries whose groups have the same state, or None if there are no groups."""
    aggregation = compiled.pipeline.aggregation
    if aggregation is None:
        return None
    return aggregation.signature


def _error_policy(options: Mapping[str, str], name: str) -> tuple[str, str | None]:
    """Return `on_error` and the dead letter topic. A topic implies the policy, as for workers."""
    topic = options.get("dead_letter")
    default = "raise" if topic is None else "dead_letter"
    on_error = options.get("on_error", default).lower()
    if on_error not in POLICIES:
        raise ConfigError(f"on_error={on_error!r} is not valid: use one of {', '.join(POLICIES)}")
    if topic is not None and on_error != "dead_letter":
        raise ConfigError(f"on_error={on_error!r} sends nothing to dead_letter={topic!r}: omit one of them")

    if on_error != "dead_letter":
        return on_error, None
    return on_error, topic or f"{name[: catalog.MAX_NAME_CHARACTERS]}.dlq"


def _topic_settings(store: Store, statement: Create, topic: str, others: Sequence[str]) -> dict[str, Any]:
    """Return `partitions` and the topic settings of WITH. Raise if the topic exists with other values.

    Any further option must be one of `others`, or one of ksqlDB's that asks for what happens anyway.
    """
    implied = {"kafka_topic": topic.upper(), "value_format": "JSON", "key_format": "KAFKA"}
    settings: dict[str, Any] = {}
    for name, value in statement.options.items():
        if name in config.SETTINGS["topic"] and name not in implied:  # ksqlDB's formats have other values than ours
            settings |= config.given("topic", {name: value})
        elif name == "partitions":
            if not value.isdecimal():
                raise ConfigError(f"partitions={value!r} is not valid: use a whole number")
            settings[name] = int(value)
        elif name not in others and implied.get(name) != value.upper():
            valid = ", ".join([*others, "partitions or a topic setting such as retention_ms"])
            raise UnsupportedError(
                f"WITH ({name} = {value!r}) is not supported: use {SPELLINGS.get(f'{name}=', valid)}"
            )

    if settings and statement.if_exists != "keep":
        # Opening an existing topic with other settings raises an error.
        with suppress(UnknownTopicError):
            store.topic(topic, create=False, **settings)
    return settings


def _policy(settings: Mapping[str, Any], *, is_table: bool, is_windowed: bool = False) -> str:
    """Return the cleanup policy of a new topic. As in ksqlDB, retention removes old windows, but not other rows."""
    limits = [name for name in ("retention_ms", "retention_bytes") if settings.get(name, -1) != -1]
    if not is_table:
        default = "delete"
    elif is_windowed and limits:
        default = "compact,delete"
    else:
        default = "compact"

    policy: str = settings.get("cleanup_policy", default)
    if limits and "delete" not in policy:
        raise ConfigError(
            f"{limits[0]} has no effect with cleanup_policy={policy!r}: remove it, or add cleanup_policy = "
            "'compact,delete' to delete old rows"
        )
    return policy


def _check_no_cycle(new: Definition, others: Sequence[Definition]) -> None:
    """Raise `ConfigError` if a query's output would reach its source, or its dead letters its target."""
    if new.dead_letter == new.target:
        raise ConfigError(f"dead_letter={new.dead_letter!r} is the query's target: use a different topic")

    # Find all topics that the query's results reach, directly or through other queries.
    reached = new.outputs
    previous_size = 0
    while previous_size < len(reached):
        previous_size = len(reached)
        for query in others:
            if query.sources[0] in reached:
                reached |= query.outputs

    if new.sources[0] in reached:
        raise ConfigError(f"the query would read its own results from {new.sources[0]!r}: write to another topic")


def _topic_name(store: Store, name: str) -> str:
    """Return the name of the existing topic that a statement refers to, or else the name as it is written."""
    return next(iter(referenced_topics(store, [name])), name)


def _despite_runners[T](change: Callable[[], T]) -> T:
    """Repeat a change whose claim was taken over, as by a runner that starts or retries the query."""
    for _ in range(MAX_CLAIMS - 1):
        with suppress(ProducerFencedError):
            return change()
    return change()


def _write(store: Store, claim: Claim, records: Mapping[bytes, bytes | None]) -> None:
    topic = catalog.catalog_topic(store)
    with claim.transaction() as transaction:
        transaction.send_many(topic, list(records.values()), keys=list(records))


# Declared columns


def declare(store: Store, statement: Create) -> str:
    """Store the columns of a topic, and create the topic if it is missing. Return a message."""
    assert isinstance(statement.body, str)
    name = _topic_name(store, statement.name)
    is_table = statement.kind == "TABLE"
    settings = _topic_settings(store, statement, name, ())
    types = declared_types(statement.body)

    settings = {"partitions": 1, **settings, "cleanup_policy": _policy(settings, is_table=is_table)}
    is_valid = ("compact" in settings["cleanup_policy"]) == is_table
    topic = catalog.open_or_create(store, name, **settings) if is_valid else None
    if topic is None or ("compact" in topic.settings["cleanup_policy"]) != is_table:
        what = "not compacted, so it is a stream: use CREATE STREAM" if is_table else "compacted: use CREATE TABLE"
        raise QueryError(f"the topic {name!r} is {what}")

    current = Catalog(store)
    record = catalog.columns_record(topic, types, is_fixed=True)
    if current.is_declared(topic):
        if statement.if_exists == "fail":
            raise QueryError(f"the columns of {name!r} are already declared: use CREATE OR REPLACE, or IF NOT EXISTS")
        if statement.if_exists == "keep":
            return f"The columns of {name} are already declared."

    _check_state_keeps_types(store, current, name, types)
    catalog.catalog_topic(store).append_many(list(record.values()), keys=list(record))
    return f"Declared the columns of {name}."


def _check_state_keeps_types(store: Store, current: Catalog, topic: str, types: Mapping[str, str]) -> None:
    """Raise if a query has aggregated a column of this topic with another type."""
    declared = {name.lower(): kind for name, kind in types.items()}
    for definition in current.queries.values():
        if topic not in definition.sources:
            continue
        checkpoint = catalog.last_checkpoint(store, definition)
        if checkpoint is None or len(catalog.read_latest(store, definition.state_topic)) == 1:  # only the checkpoint
            continue

        words = set(re.findall(r"\w+", definition.select.text.lower()))
        for name, kind in checkpoint.types.get(topic, {}).items():
            if set(re.findall(r"\w+", name.lower())) <= words and declared.get(name.lower(), kind) != kind:
                raise QueryError(
                    f"the query {definition.name!r} has state in which the column {name!r} is {kind}: keep that type, "
                    "or DROP the query first"
                )


# DROP


def drop(store: Store, statement: Drop) -> str:
    """Remove a query or, for a topic, its declared columns and the queries that write to it. Return a message."""
    store.producer().close()  # raises if the store is read-only
    current = Catalog(store)
    topic = None
    target = None
    if statement.kind != "QUERY":
        topic = catalog.existing(store, _topic_name(store, statement.name))
        target = topic.name if topic else statement.name
    name = statement.name.lower()
    dropped = [query for key, query in current.queries.items() if key == name or query.target == target]

    is_declared = topic is not None and current.is_declared(topic)
    if topic is not None and (statement.deletes_topic or is_declared):
        _check_no_readers(topic.name, [query for query in current.queries.values() if query not in dropped])

    messages = []
    for query in dropped:
        existed = _despite_runners(partial(_drop_query, store, query.name))
        if existed:
            messages.append(f"Dropped the query {query.name}.")
    if topic is not None and (is_declared or (statement.deletes_topic and current.columns(topic))):
        catalog.catalog_topic(store).append(None, key=KEY_PREFIX + topic.name.encode())
        if is_declared:
            messages.append(f"Dropped the columns of {topic.name}.")
    if topic is not None and statement.deletes_topic:
        store.delete_topic(topic.name)
        messages.append(f"Deleted the topic {topic.name}.")
    elif topic is not None and messages:
        messages.append("The topic keeps its records.")

    if not messages and not statement.may_be_missing:
        hint = "SHOW QUERIES lists the queries" if topic is None else "to delete the topic, add DELETE TOPIC"
        raise QueryError(f"there is no query and no declaration named {statement.name!r}: {hint}")
    return " ".join(messages) or f"There is nothing named {statement.name} to drop."


def _check_no_readers(topic: str, queries: Sequence[Definition]) -> None:
    for query in queries:
        if topic in query.sources:
            raise QueryError(f'the query {query.name!r} reads {topic!r}: first run DROP QUERY "{query.name}"')


def _drop_query(store: Store, name: str) -> bool:
    """Remove a query with its offsets and its state. Return whether it existed."""
    with claim_query(store, name) as claim:
        definition = Catalog(store).queries.get(name.lower())
        if definition is None:
            return False
        _write(store, claim, {catalog.key_of(name): None})
    _delete_progress(store, definition.group_id, definition.state_topic)
    return True


def _delete_progress(store: Store, group_id: str, state_topic: str) -> None:
    with suppress(GroupNotFoundError):
        store.admin.delete_group(group_id)
    with suppress(UnknownTopicError):
        store.delete_topic(state_topic)
