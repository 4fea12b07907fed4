"""Positions in a topic, as written for `consume -o` and `--until`.

    earliest start beginning    latest end      the first record; after the last one
    42                                          an offset
    -10  +10                                    the last ten of each partition; after its first ten
    @1357016400000  @1357016400                 ms, or seconds, since 1970 UTC (13 digits, or 10)
    @2013-01-01T05:00  @2013-01-01              a time in UTC, unless it has a time zone (…T05:00+01:00)
    @-1h  @-1d12h                               a time before now: ms, s, m, h, d, w

rpk uses the same syntax. A number applies to each partition that is read, and is clamped to its offsets.
With `--key`, -10 and +10 count the records of that key.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from types import EllipsisType
from typing import Any, Final, Literal, NamedTuple

import rich_click as click

import kafkalite
from kafkalite.cli.app import CommandFailedError

EARLIEST: Final = ("earliest", "start", "beginning")
LATEST: Final = ("latest", "end")
MS_DIGITS: Final = 12
_UNITS: Final = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000, "w": 7 * 86_400_000}
_DURATION: Final = re.compile(r"(\d+(?:\.\d+)?)(ms|s|m|h|d|w)")
MAX_OFFSET: Final = 2**63 - 1

Bounds = Mapping[int, tuple[int, int]]
"""The log start offset and the end offset of each partition."""


class PositionSpec(NamedTuple):
    """A position that has not been applied to a topic yet."""

    text: str
    kind: Literal["earliest", "latest", "offset", "after_first", "before_last", "time", "ago"]
    value: Any = None

    def resolve(
        self, topic: kafkalite.Topic[Any, Any], bounds: Bounds, key: bytes | None = None, *, is_chosen: bool = False
    ) -> Any:
        """Return the position for `Topic.read`: a time, or an offset for each partition in `bounds`.

        With a key, only its records are counted. `is_chosen` says that the user has chosen the partitions, so the key
        is looked up in those, and not only in the one that it hashes to.
        """
        if self.kind in ("time", "ago"):
            return self.value
        if self.kind == "before_last":
            return _before_last(topic, bounds, self.value, key, is_chosen=is_chosen)
        if self.kind == "after_first":
            return {
                partition: _after_first(topic, partition, start, end, self.value, key)
                for partition, (start, end) in bounds.items()
            }
        if self.kind == "earliest":
            return {partition: start for partition, (start, _) in bounds.items()}
        if self.kind == "latest":
            return {partition: end for partition, (_, end) in bounds.items()}

        if len(bounds) == 1:
            # For a single partition, the offset is not clamped, so that a wrong one is an error.
            return dict.fromkeys(bounds, self.value)
        return {partition: min(max(start, self.value), end) for partition, (start, end) in bounds.items()}


def key_argument(key: bytes | None) -> bytes | EllipsisType:
    """Return the `key` of a read: the value of `--key`, or without that option the parameter's default."""
    return ... if key is None else key


def _before_last(
    topic: kafkalite.Topic[Any, Any], bounds: Bounds, count: int, key: bytes | None, *, is_chosen: bool
) -> dict[int, int]:
    """Return where the last `count` records of each partition start. Not every offset has a record."""
    if all(count >= end - start for start, end in bounds.values()):
        return {partition: start for partition, (start, _) in bounds.items()}

    offsets = {partition: end for partition, (_, end) in bounds.items()}
    records: Iterable[kafkalite.Record[Any, Any]]
    if key is not None and is_chosen and topic.settings.get("key_index"):
        records = [record for partition in bounds for record in deque(topic.read(partition, key=key), count)]
    else:
        records = topic.tail(count, key=key_argument(key)) if count else ()
    for record in records:
        if record.offset < offsets.get(record.partition, 0):
            offsets[record.partition] = record.offset
    return offsets


def _after_first(
    topic: kafkalite.Topic[Any, Any], partition: int, start: int, end: int, count: int, key: bytes | None
) -> int:
    """Return the offset of the record that follows the first `count` records, or else the end."""
    if count < end - start:
        for batch in topic.batches(partition, key=key_argument(key), start=start, until=end):
            if count < len(batch):
                return batch[count].offset
            count -= len(batch)
    return end


def parse(text: str) -> PositionSpec:
    """Parse a position. Raises `ValueError`, which lists the valid forms."""
    word = text.strip()
    if word in EARLIEST:
        return PositionSpec(text, "earliest")
    if word in LATEST:
        return PositionSpec(text, "latest")
    if word.startswith("@"):
        return _parse_time(text, word[1:])

    digits = word.lstrip("+-")
    is_number = digits.isdecimal() and digits.isascii()
    sign_count = len(word) - len(digits)
    if not is_number or sign_count > 1 or int(digits) > MAX_OFFSET:
        raise ValueError(f"{text!r} is not a position: use earliest, latest, 42, -10, +10, @2013-01-01T05:00 or @-1h")
    kind_by_sign: dict[str, Any] = {"-": "before_last", "+": "after_first"}
    return PositionSpec(text, kind_by_sign.get(word[0], "offset"), int(digits))


def _parse_time(text: str, word: str) -> PositionSpec:
    """Parse `word`, the part of the position `text` after the `@`."""
    if word.startswith("-"):
        return PositionSpec(text, "ago", timedelta(milliseconds=duration_ms(word[1:])))
    try:
        # Eight digits are a date, and not seconds since 1970.
        if word.isdecimal() and len(word) != len("20130101"):
            timestamp_ms = int(word) if len(word) > MS_DIGITS else 1000 * int(word)
            return PositionSpec(text, "time", datetime(1970, 1, 1, tzinfo=UTC) + timedelta(milliseconds=timestamp_ms))
        time = datetime.fromisoformat(word)
    except ValueError, OverflowError:
        raise ValueError(
            f"{text!r} is not a time: use @2013-01-01T05:00 (UTC), @1357016400000 (ms), or @-1h (before now)"
        ) from None
    return PositionSpec(text, "time", time.replace(tzinfo=time.tzinfo or UTC))


def duration_ms(word: str) -> float:
    """Return the milliseconds in a duration such as 1h30m; raises ValueError."""
    parts = _DURATION.findall(word)
    if not parts or "".join(map("".join, parts)) != word:
        raise ValueError(f"{word!r} is not a duration: use 500ms, 30s, 5m, 1h30m, 7d or 2w")
    return sum(float(number) * _UNITS[unit] for number, unit in parts)


class PositionType(click.ParamType):  # type: ignore[type-arg]  # generic in some versions only
    """A position on the command line."""

    name = "where"

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> PositionSpec:
        """Parse the text, or fail with a usage error."""
        if isinstance(value, PositionSpec):
            return value
        try:
            return parse(str(value))
        except (ValueError, OverflowError) as error:
            self.fail(str(error), param, ctx)


def bounds_of(topic: kafkalite.Topic[Any, Any]) -> dict[int, tuple[int, int]]:
    """Return the first and end offset of each partition; one that is added concurrently is omitted."""
    beginnings = topic.beginning_offsets()
    ends = topic.end_offsets()
    return {partition: (first, ends[partition]) for partition, first in beginnings.items()}


def offsets_at(
    topic: kafkalite.Topic[Any, Any], position: PositionSpec, partitions: Sequence[int] = ()
) -> dict[int, int]:
    """Return the offset of a position in each partition, or in the specified ones."""
    known = bounds_of(topic)
    for number in partitions:
        if number not in known:
            raise CommandFailedError(
                f"topic {topic.name!r} has no partition {number}: it has {len(known)}, numbered from 0"
            )

    bounds = {number: known[number] for number in partitions or sorted(known)}
    resolved = position.resolve(topic, bounds)
    offsets = resolved if isinstance(resolved, Mapping) else topic.offsets_for_time(resolved)
    return {number: offsets[number] for number in bounds}
