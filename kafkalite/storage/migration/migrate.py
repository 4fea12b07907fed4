"""Replaces a store of format 1 by one of the current format.

    1  with sole access, the old journal is read once, to find damage, the store's settings and its size
    2  it is written again as NAME.replacing, which is read back (`storage.repair.writer`)
    3  the old index of a single file is removed, because the new index directory has its name
    4  the new store takes the old one's place, and the old one is removed (`storage.journal.replacement`)

Before step 4, the old journal is not changed, and the release that wrote it can still open it.
"""

import contextlib
import glob
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgpack

from kafkalite import config
from kafkalite.errors import (
    ConfigError,
    CorruptRecordError,
    StoreBusyError,
    StoreFullError,
    StoreLocationError,
    StorePermissionError,
    StoreVersionError,
)
from kafkalite.runtime.log import rarely
from kafkalite.storage.catalog import CATALOG_LOG
from kafkalite.storage.engine import open_engine
from kafkalite.storage.journal import frame, own_files, replacement, superblock, upload_state
from kafkalite.storage.journal.frame import Frame
from kafkalite.storage.journal.place import DESTINATION_GLOB, Place, place_at
from kafkalite.storage.journal.segment import JournalEnd
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.migration import records
from kafkalite.storage.migration.old_journal import OldJournal
from kafkalite.storage.rebuild_progress import RebuildProgress
from kafkalite.storage.repair import writer
from kafkalite.storage.repair.lost_outcomes import SalvagedBatch
from kafkalite.storage.repair.salvage import packed_settings
from kafkalite.storage.repair.sole_access import StoreOpenError, describe_holders, exclusive_access
from kafkalite.system import disk, member_file


def try_migrate(place: Place) -> None:
    """Migrate a store, unless another process is doing that or has done it. Then this returns after a short wait.

    Raises `StoreVersionError` if a process of the old release has the store open, and `CorruptRecordError`.
    """
    try:
        with exclusive_access(place, registers_mount=False) as release:
            block = superblock.read_old(place.file)
            if block is not None:
                replace(place, block, release)
            elif own_files.has_old_index(place):
                _remove_old_index(place)  # Format 2 began with the same files beside the store.
            else:
                return
    except StoreOpenError:
        if superblock.read_old(place.file) is not None or own_files.has_old_index(place):
            raise StoreVersionError(
                f"{place.path} is from an earlier release, and cannot be migrated while it is open in "
                f"{describe_holders(place)}: stop all processes of that release, then try again. Nothing was changed"
            ) from None
    except StoreBusyError:
        rarely.warning("waiting for another process or thread that migrates or repairs %s", place.path)
    except StorePermissionError as error:
        raise StorePermissionError(
            f"{place.path} is from an earlier release, and must be migrated before it can be read. That needs the "
            f"permission to write to it and to {place.path.parent}: migrate it as its owner or as root, or copy it to "
            "a directory of your own"
        ) from error
    else:
        # Opening the store builds its index, and marking it as open lets the superblock name that index.
        with contextlib.closing(open_engine(place.path)) as engine:
            engine.prepare_to_write()
            _move_upload_states(place, engine.journal.store_id)


def replace(place: Place, block: Superblock, release: Callable[[], None]) -> None:
    """Replace the journal of format 1 that `block` describes. The caller has sole access, and `release` ends that."""
    progress = RebuildProgress(place.path, "it has format 1", action="migrating")
    with progress, _explained(place), writer.new_store(place) as new_place:
        own_files.require_copy(place.replaced, place, {block.store_id})
        disk.remove_tree(place.replaced)  # An interrupted vacuum may have left it.

        _rewrite(place, block, new_place, progress)
        writer.verify_new_store(new_place, partial(progress.report, "verifying the new journal"))

        if not place.is_directory:
            _remove_old_index(place)
        replacement.replace(place, place_at(place.replaced, is_directory=place.is_directory), release)


def journal_end(place: Place, block: Superblock) -> JournalEnd:
    """Verify a journal of format 1, and return where it ends. Raises `CorruptRecordError`."""
    with _explained(place), contextlib.closing(OldJournal(place, block)) as journal:
        scan = journal.scan()
        for _ in scan.frames():
            pass
    return scan.end


@contextlib.contextmanager
def _explained(place: Place) -> Iterator[None]:
    """Make the errors of a block say that they come from a migration, which the caller has not asked for."""
    try:
        with disk.translated(f"cannot write {place.replacement}"):
            yield
    except CorruptRecordError as error:
        raise CorruptRecordError(
            f"{place.path} has format 1, and cannot be migrated because it is damaged ({error}). Only the earlier "
            "release can repair that format: repair it with the release that wrote it"
        ) from error
    except (ConfigError, StoreFullError, StoreLocationError) as error:
        raise type(error)(
            f"{place.path} has format 1, and must be migrated, which writes a copy of it next to it: {error}"
        ) from error


def _rewrite(place: Place, block: Superblock, new_place: Place, progress: RebuildProgress) -> None:
    with contextlib.closing(OldJournal(place, block)) as journal:
        regions = journal.regions()
        settings, total_bytes, tail = _survey(journal, progress)
        origin = writer.Origin(
            place,
            block.store_id,
            settings,
            last_era=max(block.era, *(region.header.era for region in regions if region.header)),
            last_segment=max(region.number for region in regions),
            write_number=block.write_number,
            tail=tail,
            copy=block.copy,
            epoch=block.epoch,
        )

        with contextlib.closing(writer.Builder(new_place, origin, total_bytes)) as builder:
            for commit in _commits(_reported(journal.scan().frames(), progress, total_bytes)):
                builder.add(commit)
            builder.write_clean_end()


def _survey(journal: OldJournal, progress: RebuildProgress) -> tuple[dict[str, Any], int, int]:
    """Return the store's settings, the size of all frames, and the position at which the journal ends."""
    stored_settings = {}
    total_bytes = 0
    scan = journal.scan()
    for old_frame in scan.frames():
        total_bytes += frame.padded_size(old_frame.length)
        if old_frame.log_id == CATALOG_LOG and (packed := packed_settings(old_frame)):
            stored_settings = msgpack.unpackb(packed)
        progress.step()
    return config.defaults("store") | stored_settings, total_bytes, scan.end.position


def _reported(frames: Iterator[Frame], progress: RebuildProgress, total_bytes: int) -> Iterator[Frame]:
    done_bytes = 0
    for old_frame in frames:
        yield old_frame
        done_bytes += frame.padded_size(old_frame.length)
        progress.report("rewriting its journal", done_bytes, total_bytes)


def _commits(frames: Iterator[Frame]) -> Iterator[list[SalvagedBatch]]:
    commit = []
    for old_frame in frames:
        commit.append(records.converted(old_frame))
        if old_frame.is_commit:
            yield commit
            commit = []
    assert not commit, "a scan yields only complete commits"


def _remove_old_index(place: Place) -> None:
    """Remove the files that format 1 derived from a single file. A user's file with such a name stays."""
    run_directory = Path(f"{place.path}-run")
    if disk.is_dir(run_directory / member_file.DIRECTORY):
        disk.remove_tree(run_directory)

    for suffix in ("-index-new-lock", "-index-new", "-index-checkpoint", "-index-lock", "-index"):
        file = Path(f"{place.path}{suffix}")
        if disk.is_file(file) and own_files.is_index_file(file):
            disk.unlink(file)


def _move_upload_states(place: Place, store_id: bytes) -> None:
    """Move the files of a single file's continuous backups, which lay beside it, into its index directory."""
    old_prefix = f"{place.path.name}-index-upload-"
    for file in place.directory.glob(glob.escape(old_prefix) + DESTINATION_GLOB):
        if state := upload_state.read(file, store_id):
            new_file = place.upload_state(file.name.removeprefix(old_prefix))
            upload_state.write(new_file, state._replace(needed=0), place.access())
            disk.unlink(file)
