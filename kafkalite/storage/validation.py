"""Validation of what a journal says. Checksums prove only that its bytes are those that someone wrote.

A rebuild, a check and a repair pass every batch through `check_batch`, and the resulting catalog through `conflicts`.
All other code trusts the rows of the index. Only fixed limits apply, because a setting may have been lowered since the
write. Facts, fields, settings and kinds of records that this version does not know are ignored.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable, Iterator
from itertools import pairwise
from math import inf
from typing import Any, Final

import msgpack

from kafkalite import config
from kafkalite.common.credentials import ITERATIONS
from kafkalite.common.scheduled import SUFFIX, check_row
from kafkalite.common.shapes import INT64, NATURAL, fits, require
from kafkalite.common.topic_state import check_description
from kafkalite.errors import CorruptRecordError
from kafkalite.formats.records import batch, compression, native
from kafkalite.formats.records.envelope import MAGIC_NATIVE, Envelope, parse
from kafkalite.model import Acl
from kafkalite.storage.catalog import CATALOG_LOG, FIRST_USER_LOG, LOG_ID_LIMIT
from kafkalite.storage.index.index import OFFSET_MAX
from kafkalite.storage.index.secondary import MAX_KEY_SIZE
from kafkalite.storage.internal_logs import DELAYED_LOG, OFFSETS_LOG

_LOG: Final = range(LOG_ID_LIMIT)
_RETRY_SIZE: Final = 10


def _are_settings(scope: config.Scope, found: Any) -> bool:
    rows = config.SETTINGS[scope]
    return all(rows[name].check(one) == one if name in rows else type(name) is str for name, one in found.items())


_FACTS: Final[dict[str, tuple[Any, Any]]] = {
    "topic": ((str,), lambda topic: _are_settings("topic", topic["settings"])),
    "group": ((bytes,), (str, lambda found: _are_settings("group_config", found))),
    "store": ((), lambda found: _are_settings("store", found)),
    "next_log": ((), range(FIRST_USER_LOG, LOG_ID_LIMIT + 1)),
    "log_start": ((_LOG,), (range(OFFSET_MAX - 2**48), INT64)),  # which leaves room for appends
    "user": ((str,), lambda user: fits([*user.items()], [(str, (bytes, bytes, bytes, range(1, ITERATIONS + 1)))])),
    "user_id": ((str,), NATURAL),
    "acl": ((bytes,), (str,) * len(Acl._fields)),
    "quota": ((bytes,), ([(str, str | None)], lambda rates: fits([*rates.items()], [(str, lambda x: 0 < x < inf)]))),
    "purge": ((), NATURAL),
    "lost": ((_LOG,), [(NATURAL, NATURAL)]),
}
"""For each kind of fact, the shapes of the rest of its key, and of its value."""


def check_batch(log_id: int, data: bytes, *, with_groups: bool = True) -> Envelope:
    """Validate a batch's header, and its records if the log is internal. Raises `CorruptRecordError`.

    A rebuild omits the values of log 1: there are many, and whatever reads one reports its damage.
    """
    header, key = parse(data), None
    try:
        require("offsets", header.base_offset <= header.last_offset < OFFSET_MAX)
        require("codec", header.codec <= compression.ZSTD)
        if log_id < FIRST_USER_LOG:
            require("format", header.magic == MAGIC_NATIVE and not header.codec)  # so the file's size limits the work
            columns = batch.decode(data)[1]
            for key, value in zip(columns.keys, columns.values, strict=True):
                require("key size", len(key or b"") <= MAX_KEY_SIZE - 2)
                if key and log_id == CATALOG_LOG:
                    _check_fact(key, value)
                elif key and value is not None and (with_groups or log_id != OFFSETS_LOG):
                    _check_state(log_id, key, value)
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError, msgpack.UnpackException) as error:
        record = f" in the record with key {key!r:.80}" if key else ""
        raise CorruptRecordError(
            f"the batch at offset {header.base_offset} of log {log_id} is malformed{record}: {error!r:.200}"
        ) from error
    return header


def _check_fact(key: bytes, value: bytes | None) -> None:
    fact = msgpack.unpackb(key, use_list=False, max_map_len=0)
    require("key", type(fact) is tuple and type(fact[0]) is str and msgpack.packb(fact) == key)
    if value is not None:
        native.check_lengths(value)
    if shapes := _FACTS.get(fact[0]):
        require("key", fact[1:], shapes[0])
        if value is not None:
            require("value", found := msgpack.unpackb(value), shapes[1])
            if fact[0] == "topic":
                check_description(fact[1], found)


def _check_state(log_id: int, key: bytes, value: bytes) -> None:
    if log_id == DELAYED_LOG and key[:1] == b"s":
        check_row(key, value)
    elif log_id == DELAYED_LOG and key[:1] == b"r":
        require("retry", len(key) > SUFFIX.size and len(value) == _RETRY_SIZE)
        require("offsets", int.from_bytes(key[-8:]) <= int.from_bytes(value[:8]) < OFFSET_MAX)
        require("delivery count", int.from_bytes(value[8:], signed=True), NATURAL)
    elif log_id < DELAYED_LOG:
        from kafkalite.formats.codec import internal_records  # noqa: PLC0415  (slow to import)

        match internal_records.decode(log_id, key, value):
            case internal_records.ShareSnapshot(start_offset=start, state_batches=spans):
                bounds = [start, *(at for one in spans for at in (one.first_offset, one.last_offset + 1))]
                require("offsets", all(one <= other for one, other in pairwise([*bounds, OFFSET_MAX])))
                require("delivery counts", [one.delivery_count for one in spans], [NATURAL])
            case internal_records.TransactionLog() as found:
                require("partitions", sum(map(len, (found.partitions or {}).values())) == len(found.begins))
                require("groups", {one.group_id for one in found.offsets} <= {*found.groups})


def conflicts(topics: Iterable[tuple[str, bytes]], next_log: int = LOG_ID_LIMIT) -> Iterator[tuple[str, str]]:
    """Yield the name and the problem of each topic with an earlier one's id or log, or an internal or unused log."""
    ids, taken = set[bytes](), [(0, FIRST_USER_LOG), (next_log, LOG_ID_LIMIT)]
    for name, value in topics:
        topic = msgpack.unpackb(value)
        spans = [(first, first + count) for first, count in topic["logs"]]
        is_taken = any(taken[bisect_left(taken, (end,)) - 1][1] > first for first, end in spans)
        if is_taken or topic["id"] in ids:
            yield name, f"the catalog gives topic {name!r} an id or logs that are not its own"
        else:
            ids.add(topic["id"])
            for span in spans:
                insort(taken, span)
