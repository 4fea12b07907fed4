"""The demo's data: departures from New York as records.

The input is CSV with the columns of nycflights13, either plain or compressed with gzip, zip or Zstandard (detected from
the contents, not the file name). Each line after the header becomes one record:

    value      the line's bytes without the newline, untouched
    key        the aircraft's tail number; null where the file says NA (2,512 canceled flights of the year)
    timestamp  the scheduled departure's hour in UTC (the column `time_hour`), in milliseconds

January (27,004 lines) is included; see the README for its source and license.
"""

import gzip
import io
import zipfile
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

import zstandard

from kafkalite.errors import ConfigError

PACKAGED: Final = "flights-2013-01.csv.zst"
PACKAGED_COUNT: Final = 27_004

HEADER: Final = (
    b"year,month,day,dep_time,sched_dep_time,dep_delay,arr_time,sched_arr_time,arr_delay,"
    b"carrier,flight,tailnum,origin,dest,air_time,distance,hour,minute,time_hour"
)
COLUMN: Final = {name.decode(): index for index, name in enumerate(HEADER.split(b","))}
MISSING: Final = b"NA"

_TAIL_NUMBER: Final = COLUMN["tailnum"]
_TIME_HOUR: Final = COLUMN["time_hour"]

_ZIP_MAGIC: Final = b"PK\x03\x04"
_GZIP_MAGIC: Final = b"\x1f\x8b"
_ZSTANDARD_MAGIC: Final = b"\x28\xb5\x2f\xfd"


class Flight(NamedTuple):
    """One line of the file, as a record's value, key and timestamp."""

    line: bytes
    key: bytes | None
    timestamp_ms: int


@dataclass(frozen=True, slots=True)
class Flights:
    """A loaded flight file, with its `rows` in file order and a display `name`."""

    name: str
    rows: Sequence[Flight]

    @property
    def size(self) -> int:
        """The total size of the lines in bytes, including newlines but not the header."""
        return sum(len(row.line) + 1 for row in self.rows)


def read_flights(path: str | Path | None = None, *, limit: int | None = None) -> Flights:
    """Read at most `limit` lines from the file at `path`, or from the bundled January data.

    Raises `ConfigError` if the file is malformed, and `OSError` if it cannot be read.
    """
    if path is None:
        data = Path(__file__).with_name(PACKAGED).read_bytes()
        return Flights("New York, January 2013", _parse_file(data, PACKAGED, limit))

    path = Path(path)
    return Flights(path.name, _parse_file(path.read_bytes(), str(path), limit))


def _parse_file(data: bytes, name: str, limit: int | None) -> list[Flight]:
    """Parse a file's contents. `name` identifies the file in error messages."""
    header, *lines = _decompress(data, name).split(b"\n")
    if header != HEADER:
        raise ConfigError(
            f"{name} is not a file of flights: its first line is {header[:80]!r} and should be {HEADER.decode()!r}"
        )

    if lines and not lines[-1]:
        lines.pop()  # `split` returns an empty string after the last newline.
    # The header is line 1.
    return [_parse_line(line, number, name) for number, line in enumerate(lines[:limit], start=2)]


def _decompress(data: bytes, name: str) -> bytes:
    """Decompress data in the format that its first bytes indicate. Other data is returned unchanged."""
    try:
        if data.startswith(_ZIP_MAGIC):
            archive = zipfile.ZipFile(io.BytesIO(data))
            return archive.read(archive.namelist()[0])
        if data.startswith(_GZIP_MAGIC):
            return gzip.decompress(data)
        if data.startswith(_ZSTANDARD_MAGIC):
            return zstandard.ZstdDecompressor().stream_reader(data, read_across_frames=True).read()
    except (OSError, EOFError, zlib.error, zipfile.BadZipFile, zstandard.ZstdError) as error:
        raise ConfigError(f"{name} cannot be decompressed ({error}); pass a complete file") from error
    return data


def _parse_line(line: bytes, number: int, name: str) -> Flight:
    fields = line.split(b",")
    if len(fields) != len(COLUMN):
        raise ConfigError(f"line {number} of {name} has {len(fields)} columns instead of {len(COLUMN)}: {line[:80]!r}")

    try:
        timestamp_ms = _milliseconds(fields[_TIME_HOUR])
    except ValueError as error:
        raise ConfigError(f"line {number} of {name}: {error}") from None

    tail_number = fields[_TAIL_NUMBER]
    key = None if tail_number == MISSING else tail_number
    return Flight(line, key, timestamp_ms)


@cache
def _milliseconds(time_hour: bytes) -> int:
    """Convert a time such as `2013-01-01T10:00:00Z` to Unix milliseconds. Results are cached."""
    time = datetime.fromisoformat(time_hour.decode())
    if time.tzinfo is None:
        raise ValueError(f"time_hour {time_hour.decode()!r} has no time zone; write it in UTC, with a trailing Z")
    return round(time.timestamp() * 1000)
