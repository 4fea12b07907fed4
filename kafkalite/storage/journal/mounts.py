"""Mounts that seem to share a store, but give a process its own copy of some files, or its own locks.

An overlay copies a file on its first write. A mount of the store's file alone hides the files next to it.

A FUSE mount, such as mergerfs or bindfs, shows the same files with separate locks and memory maps. So whoever gets sole
access to a store creates a mount record. Then it looks for the records of other mounts. Of two that begin at the same
moment, at least one sees the other, and is refused. All paths without FUSE count as one mount, so they never refuse
each other.

A user may delete the index directory with its mount record. Then only an open superblock still names the mount.
"""

import contextlib
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.errors import CorruptRecordError, NotAStoreError, StoreLocationError, StorePermissionError
from kafkalite.storage.journal import index_directory, superblock
from kafkalite.storage.journal.own_files import MOUNT_RECORD_NAME
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.system import disk, machine
from kafkalite.system.locks import RECOVER, shared_lock

TIMEOUT = 60.0
_DIRECT: Final = 0
"""Takes the place of the device for all paths without FUSE."""


def refuse_overlay(place: Place) -> None:
    """Raise `StoreLocationError` if opening for writing would make an overlay copy a store that is in use."""
    if disk.file_system_type(place.file) == "overlay" and _is_open_below_overlay(place):
        raise StoreLocationError(
            f"{place.path} is in a layer of an overlay file system, and was opened outside the overlay and not closed, "
            "so this process would use a private copy: mount its directory as a volume, or use a backup of it"
        )


def unshared_files_error(place: Place) -> StoreLocationError:
    """Return the error for a store whose other processes have another index and run directory than this one sees."""
    return StoreLocationError(
        f"{place.file} is open in a process that does not share the index and the run directory next to it, as when it "
        "is mounted as a single file: mount the directory that contains it in every container"
    )


def _is_open_below_overlay(place: Place) -> bool:
    """Return whether this very file was opened in this boot, and not through an overlay, which hides those locks."""
    with disk.opened(place.file, write=False) as fd:
        # The lock keeps a process that opens or closes the store from writing the superblock meanwhile.
        block = shared_lock(fd, RECOVER).holding(TIMEOUT, superblock.read, fd, str(place.path))
        device, inode = disk.identity(fd)
    if block is None or block.state is not SuperblockState.OPEN or block.boot_id != disk.boot_id():
        return False

    # The device alone says too little: a restarted container's overlay may have a new one.
    return block.journal_inode == inode and block.device != device and block.mount != disk.OVERLAY_MOUNT


# FUSE


class _Mount(NamedTuple):
    """One FUSE mount, or all paths without FUSE, during one boot."""

    boot_id: bytes
    device: int = _DIRECT
    number: int = 0
    """What distinguishes a FUSE mount from a later one with the same device; 0 if unknown."""

    def record_path(self, place: Place) -> Path:
        return place.index_directory / f"mount-{self.boot_id.hex()}-{self.device:x}-{self.number:x}"

    def excludes(self, own: "_Mount") -> bool:
        """Return whether this mount may still have processes, whose locks those on `own` would not see."""
        if self.device == own.device or machine.are_different_boots(self.boot_id, own.boot_id):
            return False
        if self.device == _DIRECT:
            return True

        current_number = disk.fuse_mount_number(self.device)
        if current_number is None:
            return True
        return current_number != 0 and self.number in (0, current_number)


def register(place: Place, fd: int, undo: contextlib.ExitStack) -> None:
    """With sole access: create a record of the mount of `fd`, or raise `StoreLocationError`. `undo` releases it."""
    own = _own_mount(fd)
    undo.callback(release, place, fd)

    # Preparing the directory may discard it, so a store that is in use is refused before that.
    _refuse_other_mounts(place, own)
    access = place.access()
    index_directory.prepare_directory(place, access)
    if own not in _recorded_mounts(place):
        disk.close(disk.open_file(own.record_path(place), write=True, create=access))

    for mount in _refuse_other_mounts(place, own):
        if mount != own:
            _remove_record(place, mount)

    # Opening the file again makes FUSE drop the contents that it has cached. Damage is left for the caller to report.
    with disk.opened(place.file, write=False) as new_fd, contextlib.suppress(CorruptRecordError, NotAStoreError):
        refuse_open_elsewhere(place, fd, superblock.read(new_fd, str(place.path)))


def release(place: Place, fd: int) -> None:
    """With sole access: remove the record of the mount of `fd`."""
    own = _own_mount(fd)
    for mount in _recorded_mounts(place):
        # The process that made the mount record may have been in a container that shows no boot id or mount number.
        if mount.device == own.device:
            _remove_record(place, mount)


def refuse_open_elsewhere(place: Place, fd: int, block: Superblock | None) -> None:
    """Raise `StoreLocationError` if the superblock is open through a mount with other locks than those of `fd`."""
    if block is None or block.state is not SuperblockState.OPEN:
        return

    device, _ = disk.identity(fd)
    mount = _mount_of(block.boot_id, block.device, block.mount)
    if block.device != device and mount.excludes(_own_mount(fd)):
        raise _other_mount_error(place, mount)


def _mount_of(boot_id: bytes, device: int, mount_number: int) -> _Mount:
    if mount_number & disk.FUSE_MOUNT:
        return _Mount(boot_id, device, mount_number & ~disk.FUSE_MOUNT)
    return _Mount(boot_id)


def _own_mount(fd: int) -> _Mount:
    device, _ = disk.identity(fd)
    return _mount_of(disk.boot_id(), device, disk.mount_number(fd))


def _recorded_mounts(place: Place) -> list[_Mount]:
    """List the mount records. FUSE caches the result of looking up one name, but not a listing."""
    names = []
    with contextlib.suppress(FileNotFoundError, PermissionError):
        if disk.is_dir(place.index_directory):
            names = [path.name for path in place.index_directory.iterdir()]

    matches = filter(None, map(MOUNT_RECORD_NAME.fullmatch, names))
    return [_Mount(bytes.fromhex(match[1]), int(match[2], 16), int(match[3], 16)) for match in matches]


def _refuse_other_mounts(place: Place, own: _Mount) -> list[_Mount]:
    """Raise `StoreLocationError` if a mount record excludes this mount. Otherwise return all mount records."""
    recorded_mounts = _recorded_mounts(place)
    for mount in recorded_mounts:
        if mount.excludes(own):
            raise _other_mount_error(place, mount)
    return recorded_mounts


def _remove_record(place: Place, mount: _Mount) -> None:
    # In a directory such as /tmp, another user's file cannot be deleted.
    with contextlib.suppress(StorePermissionError):
        disk.unlink(mount.record_path(place))


def _other_mount_error(place: Place, mount: _Mount) -> StoreLocationError:
    if mount.device == _DIRECT:
        way = "a path without FUSE"
        fix = "by such a path"
    else:
        way = "a FUSE mount, such as mergerfs or bindfs"
        fix = "through that mount, or unmount it"
    return StoreLocationError(
        f"{place.path} is open through {way}, whose locks are separate from this path's: use the same mount in all "
        "processes, or close the store there. If its processes were killed, run `kafkalite info` on it once "
        f"{fix}. The same applies to a copy of an open store: move it there first"
    )
