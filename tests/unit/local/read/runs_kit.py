"""Logs with many small batches, which a reader decodes together."""

import random
from collections.abc import Iterable
from typing import Any

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.formats.records import compression, control, native
from kafkalite.formats.records.envelope import LOG_APPEND_TIME, NO_TIMESTAMPS
from tests.kit import v2_batches
from tests.unit.local.read.kit import Wire, put

Row = tuple[int, int, bytes | None, bytes | None, Any]
"""A record's offset, timestamp, key, value and headers."""


def singles(store: Store, count: int, name: str = "t", **settings: Any) -> kafkalite.Topic[Any, Any]:
    topic = store.topic(name, **settings)
    for number in range(count):
        topic.append(b"%d" % number, key=b"k%d" % number)
    return topic


def mixed_log(store: Store, chance: random.Random) -> tuple[list[Row], set[int]]:
    """Append batches of all kinds to "t". Return the committed records, and the offsets of the aborted ones."""
    store.topic("t", retention_ms=-1)
    other = store.topic("other")
    engine = engine_of(store)
    model = list[Row]()
    aborted = set[int]()
    end = 0
    wire = Wire(engine, native.encode, 7)

    for _ in range(150):
        if chance.random() < 0.1:
            other.append(bytes(chance.choice((10, 40_000))))

        if chance.random() < 0.05:
            wire.send(b"in a transaction")
            wire.end(outcome := chance.choice((control.COMMIT, control.ABORT)))
            if outcome == control.COMMIT:
                model.append((end, 1_000, None, b"in a transaction", ()))
            else:
                aborted.add(end)
            end += 2
            continue

        count = chance.choice((1, 1, 1, 3, 12))
        deltas = sorted(chance.sample(range(count + 2), count)) if chance.random() < 0.1 else list(range(count))
        attributes = chance.choice((0,) * 20 + (LOG_APPEND_TIME, NO_TIMESTAMPS, NO_TIMESTAMPS))
        stamps = [-1 if attributes == NO_TIMESTAMPS else chance.randrange(10**6) for _ in deltas]
        keys = [chance.choice((None, b"", b"key")) for _ in deltas]
        values = [chance.choice((None, b"", b"%d" % (end + delta), b"%d" % end * 100)) for delta in deltas]
        headers: list[Any] = [chance.choice(((), (), (("h", None), ("i", b"1")))) for _ in deltas]

        sealed = (v2_batches.encode if chance.random() < 0.1 else native.encode)(
            values,
            keys=None if keys == [None] * count else keys,
            base_timestamp=stamps[0],
            timestamp_deltas=[stamp - stamps[0] for stamp in stamps],
            headers=[record_headers or None for record_headers in headers] if any(headers) else None,
            offset_deltas=None if deltas == list(range(count)) else deltas,
            codec=chance.choice((compression.NONE, compression.ZSTD)),
            attributes=attributes,
        )
        put(engine, sealed)

        stamps = [max(stamps)] * count if attributes == LOG_APPEND_TIME else stamps
        model += zip([end + delta for delta in deltas], stamps, keys, values, headers, strict=True)
        end += deltas[-1] + 1
    return model, aborted


def rows_of(records: Iterable[kafkalite.Record[Any, Any]]) -> list[Any]:
    return [record[2:] for record in records]
