"""Records the state of a store in its superblock: open, failed, or a replica."""

from typing import Any

from kafkalite.storage.index import index
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock, SuperblockState
from kafkalite.storage.opening import trusting
from kafkalite.system import disk


def next_superblock(place: Place, fd: int, block: Superblock, **changes: Any) -> Superblock:
    """Return the superblock to write next: open, with this boot and place, and the next write number."""
    device, inode = disk.identity(fd)
    fields: dict[str, Any] = {
        "state": SuperblockState.OPEN,
        "write_number": block.write_number + 1,
        "boot_id": disk.boot_id(),
        "mount": disk.mount_number(fd),
        "device": device,
        "pid_namespace": disk.pid_namespace(),
        "journal_inode": inode,
        "index_inode": trusting.inode_of(place.index),
        "index_schema": index.SCHEMA,
        "index_size": disk.path_size(place.index),
        "tail": 0,
        "tail_chain": 0,
        "index_digest": 0,
        "session": 0,
    }

    # `copy` is a replica's id. A restored or copied file is another replica, and needs its own.
    if block.copy and block.journal_inode != inode:
        fields["copy"] = new_replica_id()
    return block._replace(**fields | changes)


def mark_open(place: Place, fd: int, block: Superblock, **changes: Any) -> Superblock:
    """Durably mark the store as open, and return the new superblock. The caller is alone, or holds WRITE."""
    session = disk.changed_ns(place.session)
    if session and disk.exists(place.checkpoint):
        # If a power failure took the session file, the recovery of this large store would read its whole journal.
        disk.flush_directory(place.run)

    open_block = next_superblock(place, fd, block, session=session, **changes)
    superblock.write(fd, open_block)

    # Overwrite the other half too. A clean end there would count again if the half just written were damaged. The half
    # may have one on disk even if it reads as open, after a failed flush.
    open_block = open_block._replace(write_number=open_block.write_number + 1)
    superblock.write(fd, open_block)
    return open_block


def mark_failed(place: Place, fd: int) -> None:
    """Durably record that a failed flush cannot be repaired: the next process to open the store alone rebuilds it."""
    block = superblock.read_existing(fd, str(place.path))
    superblock.write(fd, block._replace(state=SuperblockState.FAILED, write_number=block.write_number + 1))


def new_replica_id() -> int:
    """Return a random replica id. It is never 0, which means that a store is not replicated."""
    return int.from_bytes(disk.random_bytes(8)) | 1


def write_replica(place: Place, fd: int, copy: int, epoch: int) -> None:
    """Durably record this replica's id (`copy`), and the highest epoch in which it participated."""
    block = superblock.read_existing(fd, str(place.path))
    superblock.write(fd, block._replace(write_number=block.write_number + 1, copy=copy, epoch=epoch))


def adopt(place: Place, epoch: int) -> None:
    """Turn a backup that was moved here into a replica, keeping the index that came with it.

    The index stays trusted because the store gets a new clean end, with the device and inodes that its files have now.
    `epoch` is the highest leader epoch that the replica knows.
    """
    with disk.opened(place.file, write=True) as fd:
        block = superblock.read_existing(fd, str(place.path))
        closed_block = next_superblock(
            place, fd, block, state=SuperblockState.CLOSED_CLEANLY, tail=block.tail, tail_chain=block.tail_chain
        )
        superblock.write(fd, closed_block._replace(copy=new_replica_id(), epoch=epoch, index_digest=block.index_digest))
