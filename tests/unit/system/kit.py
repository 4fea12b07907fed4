"""Helpers for the tests of threads, member files and permissions."""

import stat
from collections.abc import Iterator
from pathlib import Path

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.index import checkpoint
from kafkalite.system import disk
from kafkalite.system.member_file import MemberFiles

PATIENCE = 60


class Process:
    """A process's view of one store's members: a descriptor of its own."""

    def __init__(self, directory: Path) -> None:
        self.fd = disk.open_file(directory / "superblock", write=True, create=True)
        disk.make_directory(directory / "members")
        self.files = MemberFiles(self.fd, directory)

    def die(self) -> None:
        """As SIGKILL does: locks are gone, the files are as they were."""
        disk.close(self.fd)


def modes(directory: Path) -> set[tuple[str, int]]:
    file_modes = [path.lstat().st_mode for path in directory.rglob("*")]
    return {("directory" if stat.S_ISDIR(mode) else "file", stat.S_IMODE(mode)) for mode in file_modes}


def use_everything(path: Path) -> Iterator[None]:
    """Make a store create each kind of file, and yield while they exist."""
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        engine = engine_of(store)
        checkpoint.take(engine.index, engine.current_location(), lambda _: None)
        topic.append_many([bytes(400_000)] * 3)
        for name in ("backup.klite", "backup"):
            store.backup(path.with_name(name), progress=lambda *_: None)
        with store.consumer_group("g", topic):
            sleeper = engine.wakeup.sleeper()
            yield
            sleeper.close()
