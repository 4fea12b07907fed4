"""Mounts that seem to share a store with a container, but give the container its own copy of some files."""

from kafkalite.errors import StoreLocationError
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.system import disk
from kafkalite.system.locks import RECOVER, shared_lock

TIMEOUT = 60.0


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
