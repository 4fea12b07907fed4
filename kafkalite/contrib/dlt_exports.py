"""Keeps two exports of `contrib.dlt.source` from changing a destination at the same time. dlt has no locks of its own.

An export has two lock files: one for its table, and one for its pipeline's state. Each contains the id of the last load
that has begun to change these. The operating system releases the locks of a killed process.

    extract   With the locks, the source inspects the destination, and records the files' contents in its load.
    load      With the locks, dlt writes the rows and the state, unless another export has changed a file since.

So of two overlapping exports, the first one to change the destination continues, and the other one fails. No lock is
held between dlt's steps, which may run in different processes, or never.

dlt does not call a source while it loads, and not at all when it resumes a load. So this module wraps the method that
loads a package. That does not affect the packages of other sources.
"""

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial, wraps
from hashlib import sha256
from pathlib import Path
from typing import Any, BinaryIO, Final

import dlt
from dlt.common.destination.client import DestinationClientDwhConfiguration
from dlt.destinations.impl.filesystem.filesystem import FilesystemClient
from dlt.load.load import Load

from kafkalite.errors import UsageError
from kafkalite.system import disk

STATE_KEY: Final = "kafkalite_locks"
"""In a load package's state: the path of each lock file, and the load id that it contained during the extraction."""
DISCARD: Final = "call pipeline.drop() to discard dlt's local folder, and run the pipeline again"
LOCK_BYTE: Final = 1024
"""After a file's contents, because a lock on Windows also prevents reading."""


@contextmanager
def inspecting(table: str | None) -> Iterator[Callable[[], None]]:
    """Lock the destination of the current extraction. Yield a function to call before a change of the table.

    `table` is None if its name depends on the rows. Raises `UsageError` if another export overlaps.
    """
    pipeline = dlt.current.pipeline()
    package: Any = dlt.current.load_package_state()
    client = pipeline.destination_client()
    paths = [_lock_path(client, f"pipeline {pipeline.pipeline_name}")]
    if table is not None:
        paths.append(_lock_path(client, f"table {table}"))

    expected_ids = package["state"].setdefault(STATE_KEY, {})
    with _locked(paths) as files:
        for path, file in files.items():
            expected_ids.setdefault(path, _last_load_id(file))
        _refuse_outdated(files, expected_ids, [package["load_id"]])
        yield partial(_record_load_id, files[paths[-1]], package["load_id"])


def _lock_path(client: Any, subject: str) -> str:
    """Return a path in the destination if that is a directory, which several hosts may share, or else in dlt's own."""
    if isinstance(client, FilesystemClient) and client.is_local_filesystem:
        directory = Path(client.bucket_path)
        location = ""
    else:
        directory = Path(dlt.current.run_context().data_dir)
        location = str(client.config)

    dataset = None
    if isinstance(client.config, DestinationClientDwhConfiguration):
        # The name is normalized as in the destination, where "Shop" is stored as "shop".
        dataset = client.config.normalize_dataset_name(client.schema)
    name = sha256(repr((location, dataset, subject)).encode()).hexdigest()[:32]
    return str(directory.absolute() / ".kafkalite-locks" / name)


@contextmanager
def _locked(paths: Collection[str]) -> Iterator[dict[str, BinaryIO]]:
    """Lock files, and yield them by path. In a fixed order, so that one of two exports gets all of them."""
    files: dict[str, BinaryIO] = {}
    with ExitStack() as cleanup:
        for path in sorted(paths):
            Path(path).parent.mkdir(parents=True, exist_ok=True)
            Path(path).touch()
            file = cleanup.enter_context(Path(path).open("r+b", buffering=0))
            if not disk.try_lock(disk.lock_call(file.fileno(), LOCK_BYTE)):
                raise UsageError(
                    f"another export of this pipeline, or to the same table, is running and has locked {path}: "
                    "run this one again when that has finished"
                )
            # Closing the file would not release the lock if a forked child keeps it open.
            cleanup.callback(disk.unlock_call(file.fileno(), LOCK_BYTE))
            files[path] = file
        yield files


def _last_load_id(file: BinaryIO) -> str:
    file.seek(0)
    return file.readline().decode().strip()


def _record_load_id(file: BinaryIO, load_id: str) -> None:
    file.seek(0)
    file.write(f"{load_id}\n".encode())
    disk.flush(file.fileno())


def _refuse_outdated(files: Mapping[str, BinaryIO], expected_ids: Mapping[str, str], own_ids: Collection[str]) -> None:
    """Raise if a lock file names a load other than the one that it had during the extraction, or one of `own_ids`."""
    for path, file in files.items():
        load_id = _last_load_id(file)
        # The file is empty if a local folder was moved to a new host.
        if load_id and load_id != expected_ids[path] and load_id not in own_ids:
            raise UsageError(
                f"another export, with load {load_id}, has changed the destination since this one began, so rows "
                f"would be repeated or lost: {DISCARD}"
            )


_load_package: Final = Load.load_single_package


@wraps(_load_package)
def _load_package_exclusively(loader: Load, load_id: str, schema: dlt.Schema) -> None:
    """Replace dlt's method that loads a package, so that the package of an export is loaded under its locks."""
    packages = loader.load_storage.normalized_packages
    state: Any = packages.get_load_package_state(load_id)
    if STATE_KEY not in state or packages.has_abort_flag(load_id):
        _load_package(loader, load_id, schema)
        return

    # Several packages may have been extracted into one local folder before the first of them was loaded.
    own_ids = [load_id, *loader.load_storage.list_loaded_packages()]
    with _locked(state[STATE_KEY]) as files:
        _refuse_outdated(files, state[STATE_KEY], own_ids)
        for file in files.values():
            _record_load_id(file, load_id)
        _load_package(loader, load_id, schema)


Load.load_single_package = _load_package_exclusively  # type: ignore[method-assign,assignment]
