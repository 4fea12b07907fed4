"""The superblock: identifies a store, and says whether its index may be trusted, before LMDB is opened.

Two halves of 4 KiB at the start of the file `superblock`, or of a single-file store, are written in turn. The valid
half with the higher write number wins, so after a torn write the other half is used. Big-endian:

    at    size  field
       0     8  magic             b"kafkalit"
       8     2  format version    2; `storage.migration` reads 1, which has the same fields
      10     1  state             1 open, 2 closed cleanly, 3 failed (a failed flush could not be rewritten)
      11     5  zero
      16     8  write number      raised with each write; the half is write number mod 2
      24    16  store id          random, repeated in every segment's header
      40    16  boot id           of the machine when it was opened; zeros where the system has none
      56     8  device            of the journal's file
      64     8  PID namespace     of the processes that have it open
      72     8  journal inode     of this file: a copy has another
      80     8  index inode       of the index that belongs to it; 0 while there is none
      88     4  index schema      version of the index's tables
      92     4  era               raised by each rebuild: in a store that is not replicated, the leader epoch
      96     8  era segment       the segment that the era began with: a journal without it is damaged
     104     8  tail              position at which the journal ends, when closed
     112     8  tail chain        the chain there, when closed
     120     8  index size        minimum size of the index's file, which never shrinks: a shorter one was truncated
     128     8  index digest      when closed: XXH3 of the index's file, or of a large one's size and time; 0 for none
     136     8  mount             number of the file system's mount when it was opened; 0 when unknown
     144     8  copy              the id of this replica; 0 in a store that is not replicated
     152     8  epoch             highest leader epoch in which this replica participated
     160     8  session           when open: the ctime of the file run/session in ns, which no copy has; 0 for none
     168     8  replaced tail     where the journal ended that a vacuum, repair or migration replaced; 0 when unknown
    4088     8  checksum          XXH3 of bytes 0 to 4088

A creation writes both halves before it returns. So a creation was not finished if the file is empty, if both halves are
zeros, or if one is zeros and the other's first write is torn. Any other file without the magic is not a store.
"""

from enum import IntEnum
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

from kafkalite.errors import CorruptRecordError, NotAStoreError, StoreVersionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.system import disk

MAGIC: Final = b"kafkalit"
FORMAT_VERSION: Final = 2
NOT_A_STORE_FIX: Final = "choose a new or empty path, or, if this was a store, salvage it with `kafkalite repair`"
HALF_SIZE: Final = 4096
SIZE: Final = 2 * HALF_SIZE
_LAYOUT: Final = Struct(">8sHB5xQ16s16sQQQQIIQQQQQQQQqQ")
_CHECKSUM: Final = Struct(">Q")
_CHECKSUM_START: Final = HALF_SIZE - _CHECKSUM.size
assert _LAYOUT.size == 176


class SuperblockState(IntEnum):
    """Whether the index may be trusted."""

    OPEN = 1
    CLOSED_CLEANLY = 2
    FAILED = 3


STATES: Final = frozenset(SuperblockState)


class OldFormatError(StoreVersionError):
    """The store has an earlier format, which only `storage.migration` reads."""


class Superblock(NamedTuple):
    """The fields of the layout in order, without magic and version."""

    state: SuperblockState
    write_number: int
    store_id: bytes
    boot_id: bytes
    device: int
    pid_namespace: int
    journal_inode: int
    index_inode: int
    index_schema: int
    era: int
    era_segment: int
    tail: int
    tail_chain: int
    index_size: int
    index_digest: int = 0
    mount: int = 0
    copy: int = 0
    epoch: int = 0
    session: int = 0
    replaced_tail: int = 0

    @property
    def has_clean_end(self) -> bool:
        return self.state is SuperblockState.CLOSED_CLEANLY


def encode(superblock: Superblock) -> bytes:
    """Return the bytes of one half."""
    half = _LAYOUT.pack(MAGIC, FORMAT_VERSION, *superblock).ljust(_CHECKSUM_START, b"\0")
    return half + _CHECKSUM.pack(hash64(half))


def decode(half: bytes, name: str = "the store", *, accepts_old: bool = False) -> Superblock | None:
    """Return a half's superblock; None if it fails its check.

    Raises `StoreVersionError` for a later format, and `OldFormatError` for an earlier one unless it `accepts_old`.
    """
    if len(half) != HALF_SIZE:
        return None
    (checksum,) = _CHECKSUM.unpack_from(half, _CHECKSUM_START)
    if checksum != hash64(half[:_CHECKSUM_START]):
        return None

    magic, version, state, *other_fields = _LAYOUT.unpack_from(half)
    if magic != MAGIC:
        return None
    if version > FORMAT_VERSION:
        raise StoreVersionError(
            f"{name} has format {version}, but this version supports {FORMAT_VERSION}: upgrade kafkalite"
        )
    if state not in STATES:
        return None

    superblock = Superblock(SuperblockState(state), *other_fields)
    if version < FORMAT_VERSION and not accepts_old:
        fix = (
            f"connect to it once for writing, or run `kafkalite repair {name}`. Earlier releases cannot open it "
            "afterward, so keep a copy, or migrate the copy instead"
        )
        if superblock.copy:
            fix = "stop all hosts of this replicated store, upgrade them, and start them with `kafkalite cluster run`"
        raise OldFormatError(f"{name} has format {version}, and must be migrated to format {FORMAT_VERSION}: {fix}")
    return superblock


def refuse_other_format(fd: int, name: str) -> None:
    """Raise as `decode` does. This needs no lock, because a store's file never changes its format."""
    for start in (0, HALF_SIZE):
        decode(disk.read(fd, HALF_SIZE, start), name)


def read_existing(fd: int, name: str) -> Superblock:
    """Like `read`, for a store whose creation is known to be finished."""
    superblock = read(fd, name)
    assert superblock is not None, "an open store or a backup has a superblock"
    return superblock


def write(fd: int, superblock: Superblock) -> None:
    """Write a superblock into its half, and return when it is on disk."""
    half_number = superblock.write_number % 2
    with disk.translated("cannot write the superblock"):
        disk.write(fd, [encode(superblock)], half_number * HALF_SIZE, HALF_SIZE)
        disk.flush(fd)


def read(fd: int, name: str, *, accepts_old: bool = False) -> Superblock | None:
    """Return the store's superblock; None for a creation that was not finished. Errors call the store `name`.

    Raises `NotAStoreError`, `StoreVersionError`, or `CorruptRecordError` when both halves are damaged.
    """
    data = disk.read(fd, SIZE, 0)
    halves = [data[:HALF_SIZE], data[HALF_SIZE:]]
    decoded_halves = [decode(half, name, accepts_old=accepts_old) for half in halves]
    superblocks = [superblock for superblock in decoded_halves if superblock]
    if superblocks:
        return max(superblocks, key=lambda superblock: superblock.write_number)

    if not data.strip(b"\0") or _is_first_write_torn(halves):
        return None
    if not any(half.startswith(MAGIC) for half in halves):
        raise NotAStoreError(f"{name} is not a kafkalite store: {NOT_A_STORE_FIX}")
    raise CorruptRecordError(
        f"both superblocks of {name} are damaged: restore the file from a backup, or salvage the intact records with "
        "`kafkalite repair`"
    )


def read_old(file: Path) -> Superblock | None:
    """Return the superblock in a file if it has an earlier format, and None for anything else."""
    if not disk.is_file(file):
        return None

    with disk.translated(f"cannot open {file}"), disk.opened(file, write=False) as fd:
        try:
            refuse_other_format(fd, str(file))
        except OldFormatError:
            return read(fd, str(file), accepts_old=True)
    return None


def has_damaged_half(fd: int) -> bool:
    """Return whether one of the two halves fails its check."""
    return any(decode(disk.read(fd, HALF_SIZE, start)) is None for start in (0, HALF_SIZE))


def _is_first_write_torn(halves: list[bytes]) -> bool:
    """Return whether the halves look as if a power failure had interrupted the very first write to them.

    A half has two sectors that are not zeros: the one with the fields, and the one with the checksum. A torn first
    write leaves one of them, and zeros everywhere else.
    """
    written_halves = [half for half in halves if half.strip(b"\0")]
    if len(written_halves) != 1:
        return False

    (half,) = written_halves
    fields = half[: _LAYOUT.size]
    padding = half[_LAYOUT.size : _CHECKSUM_START]
    checksum = half[_CHECKSUM_START:]
    has_only_fields = fields.startswith(MAGIC) and not checksum.strip(b"\0")
    has_only_checksum = half is halves[0] and not fields.strip(b"\0")  # A creation begins with the first half.
    return (has_only_fields or has_only_checksum) and not padding.strip(b"\0")
