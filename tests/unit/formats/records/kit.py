"""Hypothesis strategies and conversions for the columns of a record batch."""

from typing import Any

from hypothesis import strategies as st

from kafkalite.formats.records import compression, native
from kafkalite.formats.records.envelope import LOG_APPEND_TIME, SealedBatch

contents = st.none() | st.binary(max_size=80)
header_tuples = st.lists(st.tuples(st.text(max_size=8), contents), max_size=3).map(tuple)


@st.composite
def columns(draw: st.DrawFn) -> dict[str, Any]:
    """Arguments of `encode`: every column present or absent."""
    count = draw(st.integers(0, 12))

    def column(elements: st.SearchStrategy[Any]) -> Any:
        return draw(st.none() | st.lists(elements, min_size=count, max_size=count))

    gaps = column(st.integers(1, 300)) if count else None
    offset_deltas = None if gaps is None else [sum(gaps[: n + 1]) - 1 for n in range(count)]
    last = offset_deltas[-1] if offset_deltas else max(count - 1, 0)
    return {
        "values": draw(st.lists(contents, min_size=count, max_size=count)),
        "keys": column(contents),
        "base_timestamp": draw(st.integers(-1, 2**62)),
        "timestamp_deltas": column(st.integers(-200, 200) | st.integers(-(2**61), 2**61)) if count else None,
        "headers": column(st.none() | header_tuples),
        "offset_deltas": offset_deltas,
        "codec": draw(st.sampled_from([compression.NONE, compression.ZSTD])),
        "attributes": draw(st.sampled_from([0, LOG_APPEND_TIME])),
        "last_offset_delta": last + draw(st.integers(0, 5)),
    }


def whole(sealed: SealedBatch, base_offset: int = 0, leader_epoch: int = 0) -> bytes:
    return sealed.prefix(base_offset, leader_epoch) + sealed.fields + sealed.payload


def lists(read: native.Columns) -> list[list[Any]]:
    return [list(column) for column in read]


MIB = 1024 * 1024
