"""Full copies of a store, from the leader to a host whose replica is missing or has diverged.

The leader streams its journal as a tar archive, directly from the live segments. So even a large store starts to arrive
immediately and needs no extra space on the leader's disk. The segments are retained until they are sent. The host
unpacks the archive next to its store, turns it into a new replica, verifies it completely, and only then removes its
old store. An old store that was too damaged to compare with the leader's journal is kept as NAME-damaged.

A copy resumes by whole segments. The host's TAIL offers those that it has, each with its header's checksum and its
length. These identify its frames, because a segment is written in one epoch, by one leader. The body of COPY names
those that still belong to the journal. The archive has only their headers, whose links to earlier segments may have
changed.

COPY also has the id and the size of the store, and whether the host may delete its old one first to make room (rule 13
in `node`). And it has the mode of the leader's files: a copy gets the permissions of the host's directory, but no more
readers.
"""

import contextlib
import io
import tarfile
from collections.abc import Collection, Sequence
from pathlib import Path
from typing import IO, Any, Final, cast

from kafkalite.api.connect import connect
from kafkalite.errors import KafkaliteError, StoreFullError
from kafkalite.network.replication.connection import COPY, Message, ReplicationConnection, json_body
from kafkalite.runtime.log import log
from kafkalite.storage.copy.backup import superblock_of
from kafkalite.storage.copy.retained import RetainedJournal, SegmentToCopy
from kafkalite.storage.engine import Engine
from kafkalite.storage.journal import own_files, segment, superblock
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.place import DISCARDED_NAME, SUPERBLOCK_NAME, Place, resolve
from kafkalite.storage.journal.superblock import SuperblockState
from kafkalite.storage.opening import marking
from kafkalite.storage.replica.follower import FLUSH_BYTES
from kafkalite.storage.withdrawal import withdraw
from kafkalite.system import disk, permissions
from kafkalite.system.access import READ_WRITE_BITS

TIMEOUT: Final = 10.0
"""Seconds without progress after which a copy is interrupted."""
CHUNK_BYTES: Final = 1 << 20


def send(
    engine: Engine,
    connection: ReplicationConnection,
    epoch: int,
    offered: Sequence[Sequence[int]] = (),
    *,
    may_discard: bool = False,
) -> None:
    """Send COPY, and the store as of now. After an `EvictedError`, the host has an incomplete copy."""
    connection.socket.settimeout(TIMEOUT)
    with RetainedJournal(engine.positions, engine.journal, engine.current_location()) as retained:
        positions = engine.positions()
        already_received = set(map(tuple, offered))
        parts = retained.snapshot(positions.tail)
        kept = {segment.file_name(header.number) for header, end in parts if (header.checksum, end) in already_received}
        mode = engine.current_location().access().mode
        store = engine.journal.store_id.hex()
        plan = json_body(
            kept=list(kept), size=engine.space.used_bytes(), may_discard=may_discard, mode=mode, store=store
        )
        connection.send(Message(COPY, epoch, body=plan))

        closed_block = superblock_of(engine)._replace(
            state=SuperblockState.CLOSED_CLEANLY,
            write_number=0,
            tail=positions.tail,
            tail_chain=positions.chain,
            copy=0,
            epoch=0,
        )
        with _archive(connection, "w|") as archive:
            _add(archive, SUPERBLOCK_NAME, superblock.HALF_SIZE, io.BytesIO(superblock.encode(closed_block)))
            for part in parts:
                name = segment.file_name(part.header.number)
                sent = part._replace(end=segment.HEADER_SIZE) if name in kept else part
                _add(archive, name, sent.end, _Frames(engine.journal, retained, sent))

    with contextlib.suppress(OSError):  # closing with an unread PROGRESS would discard what is still buffered
        connection.receive(0)


def _archive(connection: ReplicationConnection, mode: Any) -> tarfile.TarFile:
    stream = cast("IO[bytes]", connection)
    archive = tarfile.open(fileobj=stream, mode=mode, bufsize=CHUNK_BYTES)  # noqa: SIM115  (the caller closes it)
    vars(archive)["copybufsize"] = CHUNK_BYTES
    return archive


def _add(archive: tarfile.TarFile, name: str, size: int, source: Any) -> None:
    member = tarfile.TarInfo(name)
    member.size = size
    archive.addfile(member, source)


class _Frames:
    """A segment's bytes, as a file. It fails before its last byte if it was evicted, so the archive is incomplete."""

    def __init__(self, journal: Journal, retained: RetainedJournal, part: SegmentToCopy) -> None:
        self._journal = journal
        self._retained = retained
        self._part = part
        self._at = 0

    def read(self, size: int) -> bytes:
        header, end = self._part
        data = self._journal.read(segment.position_of(header.number, self._at), size)
        # The header, with its link to earlier segments, comes from the snapshot and not from the file.
        if not self._at:
            data = header.encode() + header.encode_link() + data[segment.HEADER_SIZE :]
        self._at += size
        if self._at == end:
            # The cleaner may free this segment now. This raises `EvictedError` if it was freed during the read.
            self._retained.release_oldest()
        return data


def segments_in(directory: Path) -> list[SegmentToCopy]:
    """Return the header and the length of each segment file that can be read."""
    segments = []
    for path in sorted(directory.glob("*.segment")):
        with contextlib.suppress(OSError, KafkaliteError), disk.opened(path, write=False) as fd:
            if header := segment.decode_header(disk.read(fd, segment.HEADER_SIZE, 0)):
                segments.append(SegmentToCopy(header, disk.file_size(fd)))
    return segments


def offer(place: Place) -> list[tuple[int, int]]:
    """Return the header's checksum and the length of each segment that an interrupted copy has left."""
    return [(header.checksum, end) for header, end in segments_in(place.received)]


def receive(
    connection: ReplicationConnection,
    place: Place,
    copy: Message,
    *,
    keeps_old: bool = False,
    may_discard: bool = False,
) -> None:
    """Receive the archive after COPY, and replace the store, which this process does not have open.

    The old store is deleted first if the volume is small, and both the leader and `may_discard` allow that.
    """
    connection.socket.settimeout(TIMEOUT)
    place.refuse_mount_point()
    new = place.received
    plan = copy.json if copy.body else {}
    store_ids = {bytes.fromhex(plan["store"])} if "store" in plan else set()
    for path in (new, place.old_replica(is_damaged=False), place.old_replica(is_damaged=keeps_old)):
        own_files.require_copy(path, place, store_ids)
    disk.remove_files(place.old_replica(is_damaged=False))
    _keep_only(new, set(plan.get("kept", ())))

    size = plan.get("size", 0)
    room = disk.free_bytes(new) + sum(map(disk.used_bytes, new.iterdir()))
    # Twice the size is desirable, because the store grows during the copy, and etcd needs space too.
    if room < 2 * size and any(place.path.glob("*.segment")):
        if may_discard and plan["may_discard"]:
            _discard(place)
            keeps_old = False
        elif room < size:
            raise StoreFullError(
                f"a copy needs {size} bytes beside the old store, but only {room} are free. The old store is deleted "
                "to make room only if two intact replicas are in sync and it cannot have any record that they lack: "
                f"start the other hosts, free space, or move {place.path} away"
            )

    try:
        _unpack(connection, new)
        if disk.is_dir(place.path):  # Without a directory to take permissions from, the copy stays private.
            leader_mode = plan.get("mode", READ_WRITE_BITS)
            permissions.apply_access(new, disk.access_of(place.path).limited_to_readers_of(leader_mode))
            resolve(new).correct_access(resolve(place.path).access().limited_to_readers_of(leader_mode))
        marking.adopt(resolve(new), copy.epoch)
        connect(new, create=False).close()  # derives the index, which reads the whole journal: a damaged copy raises
    except KafkaliteError:  # not a lost connection: the copy may be damaged, or fill the disk
        disk.remove_files(new)
        raise
    _replace(place, new, keeps_old=keeps_old)


def remove_unfinished(engine: Engine) -> None:
    """Remove what an interrupted copy has left beside a replica that needs none."""
    if own_files.is_copy(engine.place.received, {engine.journal.store_id}):
        disk.remove_files(engine.place.received)


def _keep_only(directory: Path, names: Collection[str]) -> None:
    if not names:
        disk.remove_files(directory)  # it may be a link
    disk.make_directory(directory, 0o700)
    for path in directory.iterdir():
        if path.name not in names:
            disk.remove_files(path)


def _discard(place: Place) -> None:
    log().warning("%s is deleted to make room for a copy: two other replicas are in sync", place.path)
    empty = place.received / "empty"
    disk.make_directory(empty, 0o700)
    disk.close(disk.open_file(empty / DISCARDED_NAME, write=True, create=True))
    permissions.apply_access(empty, disk.access_of(place.path))
    _replace(place, empty, keeps_old=False)


def _replace(place: Place, new: Path, *, keeps_old: bool) -> None:
    """Put a directory in the store's place. A crash leaves the old store, the new one, or none."""
    path = place.path
    old = place.old_replica(is_damaged=keeps_old)
    disk.remove_files(old)
    if disk.exists(path):
        disk.rename(path, old)
    withdraw(old)

    disk.rename(new, path)
    own_files.move_other_entries(old, path)
    disk.flush_directory(path.parent)

    if keeps_old:
        log().warning("the damaged store was moved to %s: delete it if no records are missing", old)
    else:
        disk.remove_files(old)


def _unpack(connection: ReplicationConnection, new: Path) -> None:
    """Write the files of an archive durably, and end the connection; raises `ConnectionError` if it ends early."""
    try:
        with _archive(connection, "r|") as archive:
            for member in archive:
                source = archive.extractfile(member)
                if source is not None:
                    _write(source, new / Path(member.name).name)
    except (tarfile.TarError, ConnectionError) as error:
        raise ConnectionError(f"the copy is incomplete: {error}") from error
    connection.disconnect()

    segments = sorted(new.glob("*.segment"))
    for path in segments:
        _extend(path, is_last=path is segments[-1])
    disk.flush_directory(new)


def _write(source: IO[bytes], path: Path) -> None:
    """Write the start of a file, durably."""
    offset = 0
    writing = disk.translated(f"cannot write the copy {path}")
    with disk.opened(path, write=True, create=True) as fd:
        while data := source.read(CHUNK_BYTES):
            with writing:
                disk.write(fd, [data], offset, len(data))
                offset += len(data)
                if offset % FLUSH_BYTES == 0:
                    disk.flush(fd)
        with writing:
            disk.flush(fd)


def _extend(path: Path, *, is_last: bool) -> None:
    """Extend a segment to its full size. The last one gets zeros instead of a hole, because appends go there."""
    with disk.opened(path, write=True) as fd:
        header = segment.decode_header(disk.read(fd, segment.HEADER_SIZE, 0), None)
        if header is None:
            raise ConnectionError(f"the copy is incomplete: {path.name} has no header")
        with disk.translated(f"cannot write the copy {path}"):
            if is_last:
                disk.fill_with_zeros(fd, disk.file_size(fd), header.size)
            else:
                disk.truncate(fd, header.size)
            disk.flush(fd)
