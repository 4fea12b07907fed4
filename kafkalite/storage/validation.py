"""Validation of what a journal says. Checksums prove only that its bytes are those that someone wrote.

A rebuild, a check and a repair pass every batch through `check_batch`, and the resulting catalog through `conflicts`.
All other code trusts the rows of the index. Only fixed limits apply, because a setting may have been lowered since the
write. Facts, fields, settings and kinds of records that this version does not know are ignored.

A shape describes the values that are valid (`formats.shapes`): a type, a range, a tuple of shapes, a list with the
shape of all items, or a predicate.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import inf
from typing import Any, Final

import msgpack

from kafkalite import config
from kafkalite.backend.credentials import ITERATIONS
from kafkalite.backend.scheduled import SUFFIX, check_row
from kafkalite.backend.topic_state import check_description
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, compression, native
from kafkalite.formats.records.envelope import MAGIC_NATIVE, Envelope, parse
from kafkalite.formats.shapes import INT64, NATURAL, fits, require
from kafkalite.model import Acl
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG, LOG_ID_LIMIT
from kafkalite.storage.index.index import OFFSET_MAX
from kafkalite.storage.index.secondary import MAX_KEY_SIZE
from kafkalite.storage.internal_logs import DELAYED_LOG, OFFSETS_LOG, STATE_PREFIX_SIZE

_LOG_ID: Final = range(LOG_ID_LIMIT)
_LOG_START_OFFSET: Final = range(OFFSET_MAX - 2**48)
"""A log must start low enough to leave room for appends."""
_CREDENTIAL: Final = (bytes, bytes, bytes, range(1, ITERATIONS + 1))
"""The salt, the stored key, the server key, and the number of iterations."""
_OFFSET_SIZE: Final = 8
_RETRY_SIZE: Final = 10
"""The value of a share group's retry has its last offset (8 bytes) and its delivery count (2)."""


def _are_settings(scope: config.Scope, settings: Any) -> bool:
    """Return whether each known setting has a value that its check accepts unchanged. That check may also raise."""
    definitions = config.SETTINGS[scope]
    for name, value in settings.items():
        if name in definitions:
            if definitions[name].check(value) != value:
                return False
        elif type(name) is not str:
            return False
    return True


def _are_credentials(credentials: Any) -> bool:
    """Return whether a value maps the names of mechanisms to credentials."""
    return fits(list(credentials.items()), [(str, _CREDENTIAL)])


def _are_rates(rates: Any) -> bool:
    """Return whether a value maps the names of quotas to positive, finite rates."""
    return fits(list(rates.items()), [(str, lambda rate: 0 < rate < inf)])


_FACTS: Final[dict[str, tuple[Any, Any]]] = {
    "topic": ((str,), lambda topic: _are_settings("topic", topic["settings"])),
    "group": ((bytes,), (str, lambda settings: _are_settings("group_config", settings))),
    "store": ((), lambda settings: _are_settings("store", settings)),
    "next_log": ((), range(FIRST_USER_LOG, LOG_ID_LIMIT + 1)),
    "log_start": ((_LOG_ID,), (_LOG_START_OFFSET, INT64)),
    "user": ((str,), _are_credentials),
    "user_id": ((str,), NATURAL),
    "acl": ((bytes,), (str,) * len(Acl._fields)),
    "quota": ((bytes,), ([(str, str | None)], _are_rates)),
    "purge": ((), NATURAL),
    "lost": ((_LOG_ID,), [(NATURAL, NATURAL)]),
}
"""For each kind of fact, the shapes of the rest of its key, and of its value."""


def check_batch(log_id: int, data: bytes, *, with_groups: bool = True) -> Envelope:
    """Validate a batch's header, and its records if the log is internal. Raises `CorruptRecordError`.

    Without `with_groups`, the values of `__consumer_offsets` are not checked. A rebuild omits them, because there are
    many, and whatever reads one reports its damage.
    """
    header = parse(data)
    key = None
    try:
        require("offsets", header.base_offset <= header.last_offset < OFFSET_MAX)
        require("codec", header.codec <= compression.ZSTD)

        if log_id < FIRST_USER_LOG:
            # Internal batches must be uncompressed, so that the file's size limits the work of decoding them.
            require("format", header.magic == MAGIC_NATIVE and not header.codec)
            _, columns = batch.decode(data)
            checks_values = with_groups or log_id != OFFSETS_LOG
            for key, value in zip(columns.keys, columns.values, strict=True):
                if not key:
                    continue
                require("key size", len(key) <= MAX_KEY_SIZE - STATE_PREFIX_SIZE)
                if log_id == CATALOG_LOG:
                    _check_fact(key, value)
                elif value is not None and checks_values:
                    _check_state(log_id, key, value)
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError, msgpack.UnpackException) as error:
        record = f" in the record with key {key!r:.80}" if key else ""
        raise CorruptRecordError(
            f"the batch at offset {header.base_offset} of log {log_id} is malformed{record}: {error!r:.200}"
        ) from error
    return header


def _check_fact(key: bytes, value: bytes | None) -> None:
    """Validate a record of the catalog. `check_batch` turns what this raises into `CorruptRecordError`."""
    key_parts = msgpack.unpackb(key, use_list=False, max_map_len=0)
    require("key", type(key_parts) is tuple and type(key_parts[0]) is str)
    # msgpack has several encodings of one value, but a fact must have only one key.
    require("key", msgpack.packb(key_parts) == key)
    if value is not None:
        # Refuse an array or map that announces more items than it has, before `unpackb` allocates them.
        native.check_lengths(value)

    kind, *arguments = key_parts
    if kind not in _FACTS:
        return
    key_shape, value_shape = _FACTS[kind]
    require("key", arguments, key_shape)
    if value is None:
        return

    contents = msgpack.unpackb(value)
    require("value", contents, value_shape)
    if kind == "topic":
        (name,) = arguments
        check_description(name, contents)


def _check_state(log_id: int, key: bytes, value: bytes) -> None:
    """Validate a record of an internal log other than the catalog."""
    if log_id == DELAYED_LOG:
        # The first byte distinguishes a scheduled record from a retry (`storage.delayed`).
        if key[:1] == b"s":
            check_row(key, value)
        elif key[:1] == b"r":
            _check_retry(key, value)
    elif log_id < DELAYED_LOG:
        _check_kafka_record(log_id, key, value)


def _check_retry(key: bytes, value: bytes) -> None:
    """Validate a range of records that a share group has released with a delay."""
    # The key ends with a due time and the range's first offset, which together have the size of `SUFFIX`.
    require("retry", len(key) > SUFFIX.size and len(value) == _RETRY_SIZE)

    first_offset = int.from_bytes(key[-_OFFSET_SIZE:])
    last_offset = int.from_bytes(value[:_OFFSET_SIZE])
    delivery_count = int.from_bytes(value[_OFFSET_SIZE:], signed=True)
    require("offsets", first_offset <= last_offset < OFFSET_MAX)
    require("delivery count", delivery_count, NATURAL)


def _check_kafka_record(log_id: int, key: bytes, value: bytes) -> None:
    """Validate a record of groups, transactions or share groups. For most kinds it is enough that they decode."""
    from kafkalite.formats.codec import internal_records  # noqa: PLC0415  (slow to import)

    match internal_records.decode(log_id, key, value):
        case internal_records.ShareSnapshot(start_offset=start, state_batches=spans):
            # The spans must follow the start offset in order, without overlapping.
            bounds = [start]
            for span in spans:
                bounds += [span.first_offset, span.last_offset + 1]
            bounds.append(OFFSET_MAX)
            require("offsets", all(lower <= upper for lower, upper in pairwise(bounds)))
            require("delivery counts", [span.delivery_count for span in spans], [NATURAL])

        case internal_records.TransactionLog() as transaction:
            partitions_by_topic = transaction.partitions or {}
            partition_count = sum(map(len, partitions_by_topic.values()))
            # `begins` must have one offset for each partition, which says where the transaction begins there.
            require("partitions", partition_count == len(transaction.begins))
            groups_with_offsets = {offset.group_id for offset in transaction.offsets}
            require("groups", groups_with_offsets <= set(transaction.groups))


def conflicts(topics: Iterable[tuple[str, bytes]], next_log: int = LOG_ID_LIMIT) -> Iterator[tuple[str, str]]:
    """Yield the name and the problem of each topic whose id or logs cannot be its own.

    `topics` has names and packed facts. A topic may not have the id or a log of an earlier one, an internal log, or a
    log from `next_log` on, which was never allocated.
    """
    taken_ids: set[bytes] = set()
    taken_spans = [(0, FIRST_USER_LOG), (next_log, LOG_ID_LIMIT)]

    for name, value in topics:
        topic = msgpack.unpackb(value)
        spans = [(first, first + count) for first, count in topic["logs"]]
        has_taken_log = any(_overlaps(taken_spans, first, end) for first, end in spans)
        if has_taken_log or topic["id"] in taken_ids:
            yield name, f"the catalog gives topic {name!r} an id or logs that are not its own"
            continue

        taken_ids.add(topic["id"])
        for span in spans:
            insort(taken_spans, span)


def _overlaps(spans: list[tuple[int, int]], first: int, end: int) -> bool:
    """Return whether [first, end) overlaps any of these sorted, disjoint spans, of which the first begins at 0."""
    # Of the spans that begin before `end`, the last one reaches furthest.
    _, previous_end = spans[bisect_left(spans, (end,)) - 1]
    return previous_end > first
