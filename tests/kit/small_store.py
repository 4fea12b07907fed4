"""A small store for tests to damage, and the records that it must return.

Its journal has a few kilobytes in two tiny segments, with keys, nulls, headers, zstd, and a commit to several logs.
A *log* holds the batches of one partition.

    make(path)      creates the store, and returns its `Truth`: what was acknowledged, commit by commit
    derive(path)    returns the records that a rebuild would take from the journal. It uses the same code, but builds
                    no index, and takes a tenth of the time
    Image           saves all files of a store, and restores them before the next damage
"""

import functools
import shutil
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.formats.records import batch
from kafkalite.storage import recovery
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import resolve
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.storage.opening import creating
from kafkalite.storage.recovery import JournalScan
from kafkalite.system import disk
from tests.unit.storage.kit import abandon

LAYOUTS = ("s.klite", "s")
SEGMENT_SIZE = 4096
NOON = 1_357_041_600_000
LOGS = {16: ("plain", 0), 17: ("plain", 1), 18: ("typed", 0)}
"""The topic and the partition of each log id."""

Row = tuple[int, int, bytes | None, bytes | None, Any]
"""A record's offset, timestamp, key, value and headers."""
Answer = dict[int, list[Row]]
"""The records of each log in `LOGS`, in the order of their offsets."""


class Truth(NamedTuple):
    """The records that a store must return after each commit, and the position where its journal ended then."""

    path: Path
    answers: list[Answer]
    tails: list[int]

    @property
    def answer(self) -> Answer:
        """All records that were acknowledged."""
        return self.answers[-1]

    @property
    def record_count(self) -> int:
        """How many records were acknowledged."""
        return sum(map(len, self.answer.values()))


def make(path: Path, *, killed: bool = False, segment_size: int = SEGMENT_SIZE) -> Truth:
    """Create a store with nine flushed commits in two segments, of which the first has `segment_size` bytes.

    The store is closed, or with `killed`, left as by a process that has crashed.
    """
    real_size = segment.FIRST_SIZE
    segment.FIRST_SIZE = segment_size  # type: ignore[misc]  # The constant is Final.
    try:
        store = kafkalite.connect(path)
        # While this flag is set, no spare segment is prepared in the background.
        engine_of(store).allocator.is_preparing = True

        truth = Truth(path, [], [])
        large_value = bytes(range(256)) * ((segment_size - 1400) // 256)
        _fill(store, lambda: _record_state(store, truth), large_value)

        if killed:
            abandon(store)
        else:
            assert store.check().ok
            store.close()
    finally:
        segment.FIRST_SIZE = real_size  # type: ignore[misc]  # The constant is Final.
    return truth


def _fill(store: kafkalite.Store, record_state: Callable[[], None], large_value: bytes) -> None:
    """Make the store's commits, and call `record_state` after each."""
    plain = store.topic("plain", partitions=2)
    typed = store.topic("typed", value=str)
    for number in range(3):
        plain.append(b"%d" % number, key=b"k", partition=number % 2, timestamp_ms=NOON + number)
        record_state()

    headers: list[Any] = [{"h": b"\x00", "n": None}, (), [("a", b""), ("a", b"2")]]
    plain.append_many(
        [None, b"", b"x" * 30], keys=[None, b"", b"k"], headers=headers, timestamps_ms=[NOON, 0, NOON * 2], partition=0
    )
    record_state()

    # The batches linger until the producer is closed, so they form one commit to three logs.
    with store.producer(compression_type="zstd", linger_ms=60_000) as producer:
        for number in range(6):
            producer.send(plain, b"compressed " * 20, partition=number % 2, timestamp_ms=NOON)
            producer.send(typed, "of one commit", timestamp_ms=NOON)
    record_state()

    # This value starts with a frame's magic bytes. It does not fit in the first segment, and starts the second.
    plain.append(b"klfr" + large_value, partition=1, timestamp_ms=NOON)
    record_state()

    for number in range(3):
        typed.append(f"last {number}", timestamp_ms=NOON + number)
        record_state()


def _record_state(store: kafkalite.Store, truth: Truth) -> None:
    truth.answers.append(contents(store))
    truth.tails.append(engine_of(store).index.positions().tail)


def contents(store: kafkalite.Store) -> Answer:
    """Read every log through the public API."""
    answer: Answer = {}
    for log_id, (name, partition) in LOGS.items():
        answer[log_id] = [
            (record.offset, record.timestamp_ms, record.key, record.value, record.headers)
            for record in store.topic(name, create=False).read(partition)
        ]
    return answer


# Reading without the index


@functools.lru_cache(4096)
def _decode_rows(data: bytes) -> tuple[Row, ...]:
    _, columns = batch.decode(data)
    return tuple(
        zip(columns.offsets, columns.timestamps_ms, columns.keys, columns.values, columns.headers, strict=True)
    )


def derive(path: Path, *, is_closed: bool | None = None) -> Answer:
    """Return the records that a rebuild would take from the journal, or raise what it would raise. Change no file.

    The superblock of a cleanly closed store says where the journal ends. `is_closed` overrides that state.
    """
    place = resolve(path)
    fd = disk.open_file(place.file, write=False)
    try:
        block = superblock.read(fd, str(path))
        if block is None:
            # `connect` takes this for an unfinished creation, which it restarts only if the store is empty.
            creating.check_is_empty(place, fd)
            return {}
    finally:
        disk.close(fd)

    if is_closed is None:
        is_closed = block.state is SuperblockState.CLOSED_CLEANLY
    end = JournalEnd(block.tail, block.tail_chain) if is_closed else None

    journal = Journal(place.segments(block.store_id), block.store_id)
    answer: Answer = {log_id: [] for log_id in LOGS}
    try:
        journal_path = recovery.find_path(journal, block.era_segment, end)
        for frame in JournalScan(journal, journal_path, end).frames():
            if frame.log_id in answer:
                answer[frame.log_id] += _decode_rows(frame.batch)
    finally:
        journal.close()
    return answer


# Saving and restoring files


class Image:
    """A saved state of a store's files.

    The superblock names the index's inode, and a rebuilt index has another one. So a hard link in the new directory
    `vault` keeps the original inode.
    """

    def __init__(self, path: Path, vault: Path) -> None:
        self._path = path
        self._vault = vault
        vault.mkdir()
        self._files = {file: file.read_bytes() for file in files_of(path)}

        for number, file in enumerate(self._files):
            if file.name.endswith("index"):
                (vault / str(number)).hardlink_to(file)

    def restore(self) -> None:
        """Delete the files that are new, and restore the bytes of the others, and the inode of the index."""
        for file in files_of(self._path):
            if file not in self._files:
                file.unlink()
        run_directory = resolve(self._path).run
        shutil.rmtree(run_directory, ignore_errors=True)

        for number, (file, data) in enumerate(self._files.items()):
            if file.name.endswith("index"):
                self._relink(file, self._vault / str(number))
            file.write_bytes(data)
        self._restore_session()

    def _restore_session(self) -> None:
        """Make a killed store look as it did, and not like a restored copy, by naming a new session file in it."""
        place = resolve(self._path)
        with disk.opened(place.file, write=True) as fd:
            block = superblock.read_existing(fd, str(place.path))
            if block.has_clean_end:
                return

            place.run.mkdir(parents=True)
            place.session.touch()
            block = block._replace(session=disk.changed_ns(place.session))
            for write_number in (block.write_number - 1, block.write_number):
                superblock.write(fd, block._replace(write_number=write_number))

    @staticmethod
    def _relink(file: Path, original: Path) -> None:
        """Make `file` a hard link to `original`, unless it is one."""
        with suppress(FileNotFoundError):
            if file.stat().st_ino == original.stat().st_ino:
                return
            file.unlink()
        file.hardlink_to(original)


def files_of(path: Path) -> list[Path]:
    """Return all files of a store, including the index and its lock file, but no claim of a mount."""
    entries = path.iterdir() if path.is_dir() else [path, *Path(f"{path}-index").glob("index*")]
    return sorted(entry for entry in entries if entry.is_file() and not entry.name.startswith("mount-"))


def journal_files(path: Path) -> list[Path]:
    """Return the files that contain the superblock and the segments."""
    if path.is_file():
        return [path]
    return [path / "superblock", *sorted(path.glob("*.segment"))]
