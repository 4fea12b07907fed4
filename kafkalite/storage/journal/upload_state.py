"""Upload state: what a continuous backup still needs of a store, in a file that all processes read.

The uploader may be another process than the cleaner, and may be dead. So it keeps one small file per destination next
to the index (`Place.upload_state`), which outlives it. Big-endian:

    at  size  field
     0    16  store id    the file of another store has no effect
    16     8  needed      the cleaner keeps the segments from this position on; 0 for none
    24     8  max bytes   unless it would keep more than this
    32     8  uploaded    position up to which the backup can be restored; 0 if it does not have this journal
    40     8  time        ms since 1970 UTC: the backup has everything that was committed before
    48     8  checksum    XXH3 of bytes 0 to 48

The file is overwritten in place, and never flushed. Nothing relies on it: an uploader that finds a segment missing
begins a new backup generation, with a complete snapshot.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.errors import StorePermissionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.runtime.log import rarely
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.place import Place
from kafkalite.system import clock, disk
from kafkalite.system.access import FileAccess

_LAYOUT: Final = Struct(">16sQQQq")
_CHECKSUM_SIZE: Final = 8
SIZE: Final = _LAYOUT.size + _CHECKSUM_SIZE
READ_ATTEMPTS: Final = 3
"""How often a file is read before it counts as damaged. A read that overlaps a write sees a wrong checksum."""


class UploadState(NamedTuple):
    """The fields of the layout in order."""

    store_id: bytes
    needed: int
    max_bytes: int
    uploaded: int
    time_ms: int


def _checksum(fields: bytes) -> bytes:
    return hash64(fields).to_bytes(_CHECKSUM_SIZE)


def write(path: Path, state: UploadState, access: FileAccess) -> None:
    """Overwrite the state in a file, or create the file with these permissions."""
    fields = _LAYOUT.pack(*state)
    with disk.opened(path, write=True, create=access) as fd, disk.translated(f"cannot write {path}"):
        disk.write(fd, [fields + _checksum(fields)], 0, SIZE)


def read(path: Path, store_id: bytes) -> UploadState | None:
    """Return the state in a file; None if it is missing, damaged, or of another store."""
    with suppress(FileNotFoundError, StorePermissionError):
        file = disk.OpenFile(disk.open_file(path, write=False))
        for _ in range(READ_ATTEMPTS):
            data = disk.read(file.fd, SIZE, 0)
            is_intact = data[_LAYOUT.size :] == _checksum(data[: _LAYOUT.size])
            if is_intact and data.startswith(store_id):
                return UploadState(*_LAYOUT.unpack_from(data))
    return None


def _states(place: Place, store_id: bytes) -> Iterator[tuple[Path, UploadState]]:
    """Yield the file and the state of each continuous backup of a store."""
    for path in place.upload_states():
        if state := read(path, store_id):
            yield path, state


def release(place: Place, store_id: bytes) -> None:
    """Keep nothing for the uploaders of a closed store. One that then lacks a segment begins a new generation."""
    for path, state in _states(place, store_id):
        write(path, state._replace(needed=0), place.access())


def hand_on(place: Place, directory: Path, store_id: bytes) -> None:
    """Give the states of a directory store to the one that will replace it, whose journal no backup has yet."""
    for path, state in _states(place, store_id):
        write(directory / path.name, state._replace(needed=0), place.access())


def retained(place: Place, store_id: bytes, dead: Mapping[int, int], *, has_room: bool = True) -> set[int]:
    """Return the numbers of the segments that the cleaner keeps for uploaders.

    `dead` has the sizes of the segments that it could free, by number. Without `has_room`, it keeps none.
    """
    retained_numbers: set[int] = set()
    for path, state in _states(place, store_id):
        first_needed = segment.number_of(state.needed)
        needed_numbers = [number for number in dead if state.needed and number >= first_needed]
        max_bytes = state.max_bytes if has_room else 0

        if sum(dead[number] for number in needed_numbers) <= max_bytes:
            retained_numbers.update(needed_numbers)
        else:
            rarely.warning(
                "a continuous backup of %s lags so far that more than %d bytes of deleted records were kept for it. "
                "They are freed, and it will need a new snapshot. If that backup is no longer used, delete %s",
                place.path,
                max_bytes,
                path,
            )
    return retained_numbers


def lag(place: Place, store_id: bytes, tail: int, sizes: Mapping[int, int]) -> tuple[float, int] | tuple[None, None]:
    """Return upper bounds of the seconds and bytes that the most outdated backup lacks; None without a backup.

    `tail` is the journal's end, and `sizes` has the size of each segment in use.
    """
    states = [state for _, state in _states(place, store_id)]
    if not states:
        return None, None
    lagging_states = [state for state in states if state.uploaded != tail]
    if not lagging_states:
        return 0.0, 0

    # A position after the tail is not one of this journal, so such a backup counts as lacking everything.
    uploaded = min(state.uploaded if state.uploaded < tail else 0 for state in lagging_states)
    missing_bytes = 0
    for number, size in sizes.items():
        segment_start = segment.position_of(number, 0)
        missing_start = max(segment_start, uploaded)
        missing_end = min(segment_start + size, tail)
        missing_bytes += max(0, missing_end - missing_start)

    lag_ms = clock.now_ms() - min(state.time_ms for state in lagging_states)
    return max(0, lag_ms) / 1000, missing_bytes
