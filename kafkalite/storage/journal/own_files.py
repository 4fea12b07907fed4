"""Tells a store's files from a user's that have the same names. Only the store's may be removed or replaced.

`Place` derives names from a store's path, such as `shop.klite-index` and `shop.klite.replaced`. A name proves nothing,
so the contents decide:

    an index directory    has kafkalite's `.gitignore`, a mount record, or the index of a store that exists
    a copy of a store     has the store's id in its superblock or in a segment's header, and no other files

A kill or a power failure may leave either one without that proof. Then each file must begin with zeros, or as kafkalite
begins it. A link counts as the store's, because it is never followed, and removing it loses no data.

Inside a directory that is proven to be the store's, the names that kafkalite uses are reserved.
"""

import re
import sys
from collections.abc import Set as AbstractSet
from pathlib import Path
from typing import Final

from kafkalite.errors import StoreLocationError, StoreVersionError
from kafkalite.storage.journal import segment, superblock
from kafkalite.storage.journal.place import DISCARDED_NAME, SUPERBLOCK_NAME, VOLUME_ENTRY, Place
from kafkalite.system import disk, member_file, scratch

IGNORE_FILE_NAME: Final = ".gitignore"
SIGNATURE: Final = b"# kafkalite creates this directory, and can rebuild it from the store."
"""The first line of an index directory's `.gitignore`."""
MOUNT_RECORD_NAME: Final = re.compile(r"mount-([0-9a-f]{32})-([0-9a-f]{1,8})-([0-9a-f]{1,16})")
"""The name of a mount record, with its fields in hexadecimal: see `storage.journal.mounts`."""

_PLAIN_NAME: Final = re.compile(
    rf"index(-new)?(-lock)?|index-(seal|checkpoint|reserve)|run|{SUPERBLOCK_NAME}|{DISCARDED_NAME}"
)
_DISTINCTIVE_NAMES: Final = (
    segment.FILE_NAME,
    MOUNT_RECORD_NAME,
    scratch.NAME,
    re.compile(r"index-upload-[0-9a-f]{16}"),
)
"""The names that no user chooses by chance."""
_LAST_SCHEMA_WITHOUT_DIRECTORY: Final = 17
_SECTOR_BYTES: Final = 512
_LMDB_MAGIC: Final = (0xBEEFC0DE).to_bytes(4, sys.byteorder)
_LMDB_MAGIC_END: Final = 32
"""LMDB's data files and lock files have its magic before this byte."""


def in_the_way_error(path: Path, place: Place) -> StoreLocationError:
    """Return the error for a file that has a name which the store needs, but is not the store's."""
    return StoreLocationError(
        f"{place.path} needs the name {path}, but what is there does not belong to that store, and was not changed: "
        "move it away, or choose another name for the store"
    )


def is_store_name(name: str) -> bool:
    """Return whether a directory store uses this name for one of its entries."""
    return bool(_PLAIN_NAME.fullmatch(name)) or _is_distinctive(name)


def move_other_entries(old_directory: Path, new_directory: Path) -> None:
    """Move what is not the store's, such as lost+found or a user's file, to the directory that has replaced its own."""
    for entry in list(old_directory.glob("*")):
        if not is_store_name(entry.name):
            entry.rename(new_directory / entry.name)


# Index directories


def is_index_directory(directory: Path, place: Place) -> bool:
    """Return whether a path is free, or has an index directory. Raises `PermissionError` if it cannot be read."""
    if disk.is_symlink(directory) or not disk.exists(directory):
        return True
    if not disk.is_dir(directory):
        return False
    if _is_signed(directory):
        return True

    # Release 0.1.0 did not flush the signature, and a user may have changed it, or left it out of a copy.
    entries = _entries(directory)
    if any(MOUNT_RECORD_NAME.fullmatch(entry.name) for entry in entries):
        return True
    if _is_lmdb(directory / place.index.name):
        # Other programs use LMDB too. An index precedes its store only in a backup, which has created `.gitignore`.
        ignore_file = directory / IGNORE_FILE_NAME
        if disk.path_size(place.file) or (disk.is_file(ignore_file) and _is_blank(ignore_file)):
            return True
    elif all(map(is_remnant, entries)):
        return True
    return _is_signed(directory)  # Another process may have created the directory meanwhile.


def has_old_index(place: Place) -> bool:
    """Return whether a single file's index lies beside it, as it did before there was an index directory."""
    if place.is_directory or not _is_lmdb(place.index_directory):
        return False
    blocks = _superblocks(place.file)
    return any(block.index_schema <= _LAST_SCHEMA_WITHOUT_DIRECTORY for block in blocks)


def _is_signed(directory: Path) -> bool:
    return _head(directory / IGNORE_FILE_NAME, len(SIGNATURE)) == SIGNATURE


def is_remnant(entry: Path) -> bool:
    """Return whether a directory's entry is one of a store's files, however incomplete, or is gone."""
    name = entry.name
    if _is_distinctive(name) or not disk.exists(entry, follow_links=False):
        return True
    if not _PLAIN_NAME.fullmatch(name) and name != IGNORE_FILE_NAME:
        return False
    if disk.is_symlink(entry):
        return True

    if disk.is_dir(entry):
        # The first entry of `run/` is the directory for the files of group members.
        return name == "run" and (disk.is_dir(entry / member_file.DIRECTORY) or all(map(_is_blank, _entries(entry))))
    if name == IGNORE_FILE_NAME:
        return SIGNATURE.startswith(_head(entry, len(SIGNATURE)).rstrip(b"\0"))
    return _head(entry, len(superblock.MAGIC)) == superblock.MAGIC or is_index_file(entry)


def is_index_file(path: Path) -> bool:
    """Return whether a file begins as those of LMDB do, or with zeros, which a power failure may leave anywhere."""
    return _is_lmdb(path) or not _head(path, _SECTOR_BYTES).strip(b"\0")


# Copies


def is_copy(path: Path, own_ids: AbstractSet[bytes]) -> bool:
    """Return whether a path is free, or has a copy of a store, however incomplete.

    `own_ids` has the store's id. It is empty if that is unknown, and then the copy may be of any store.
    """
    if disk.is_symlink(path) or not disk.exists(path):
        return True

    try:
        entries = _entries(path) if disk.is_dir(path) else []
        if not all(is_store_name(entry.name) or _is_discarded_replica(entry) for entry in entries):
            return False
        if disk.path_size(path / SUPERBLOCK_NAME) == superblock.HALF_SIZE:
            return True  # Only a copy that a host was receiving has half a superblock. Its leader may have been any.
        if found_ids := store_ids(path):
            return not own_ids or not own_ids.isdisjoint(found_ids)
        if disk.is_dir(path):
            has_segments = any(segment.FILE_NAME.fullmatch(entry.name) for entry in entries)
            return has_segments or all(is_remnant(entry) or _is_discarded_replica(entry) for entry in entries)
        first_segment = _head(path, segment.HEADER_SIZE, superblock.SIZE)
        return first_segment.startswith((segment.MAGIC, segment.VACANT)) or _is_blank(path)
    except PermissionError, StoreVersionError:
        return False


def store_ids(path: Path) -> set[bytes]:
    """Return the ids in a store's superblock, and in the headers of its segment files or of its first segment."""
    if disk.is_dir(path):
        file = path / SUPERBLOCK_NAME
        heads = [_head(entry, segment.HEADER_SIZE) for entry in path.glob("*.segment")]
    else:
        file = path
        heads = [_head(file, segment.HEADER_SIZE, superblock.SIZE)]

    headers = [segment.decode_header(head) for head in heads]
    return {found.store_id for found in (*headers, *_superblocks(file)) if found}


def _superblocks(file: Path) -> list[superblock.Superblock]:
    """Return the valid halves of a file's superblock, also of an earlier format."""
    halves = [_head(file, superblock.HALF_SIZE, start) for start in (0, superblock.HALF_SIZE)]
    blocks = [superblock.decode(half, accepts_old=True) for half in halves]
    return [block for block in blocks if block is not None]


def require_copy(path: Path, place: Place, own_ids: AbstractSet[bytes]) -> None:
    """Raise `StoreLocationError` unless a path is free, or has a copy of the store that may be removed."""
    if not is_copy(path, own_ids):
        raise in_the_way_error(path, place)


def is_leftover(path: Path, place: Place, store_id: bytes) -> bool:
    """Return whether one of `Place.unfinished_copies` is really the store's."""
    if not path.name.endswith(("-index", "-index-discarded")):
        return is_copy(path, {store_id})
    if path != place.foreign_index_directory and not is_copy(place.replaced, {store_id}):
        return False  # This is the index directory of another store.
    try:
        return is_index_directory(path, place)
    except PermissionError:
        return False


def _is_discarded_replica(entry: Path) -> bool:
    """Return whether this is the directory that takes the place of a replica which is deleted to make room."""
    return (
        entry.name == "empty" and disk.is_dir(entry) and all(inner.name == DISCARDED_NAME for inner in _entries(entry))
    )


# Contents


def _is_distinctive(name: str) -> bool:
    return any(pattern.fullmatch(name) for pattern in _DISTINCTIVE_NAMES)


def _entries(directory: Path) -> list[Path]:
    """Return what is in a directory, apart from what belongs to its volume."""
    try:
        return [entry for entry in directory.iterdir() if not VOLUME_ENTRY.fullmatch(entry.name)]
    except FileNotFoundError:
        return []


def _head(path: Path, size: int, position: int = 0) -> bytes:
    """Return bytes of a regular file, and none of anything else."""
    if disk.is_symlink(path) or not disk.is_file(path):
        return b""
    try:
        return disk.read_file(path, size, position)
    except FileNotFoundError:
        return b""


def _is_lmdb(path: Path) -> bool:
    return _LMDB_MAGIC in _head(path, _LMDB_MAGIC_END)


def _is_blank(path: Path) -> bool:
    """Return whether a path is a regular file that is empty, or has only zeros."""
    if disk.is_symlink(path) or not disk.is_file(path):
        return False
    try:
        with disk.opened(path, write=False) as fd:
            return disk.is_zeros(fd, 0, disk.file_size(fd))
    except FileNotFoundError:
        return True
