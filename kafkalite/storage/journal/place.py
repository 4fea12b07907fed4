"""A store's location: its layout and the names of its files, from the path passed by the user.

A directory store:                 A single-file store:
data/superblock                    shop.klite              superblock, then segments in any order
data/000…01.segment …
data/index, data/index-lock        shop.klite-index/index, shop.klite-index/index-lock
data/index-checkpoint              shop.klite-index/index-checkpoint
data/index-reserve                 shop.klite-index/index-reserve
data/index-seal                    shop.klite-index/index-seal
data/index-upload-ID               shop.klite-index/index-upload-ID
data/mount-ID                      shop.klite-index/mount-ID
data/run/                          shop.klite-index/run/
                                   shop.klite-index/.gitignore

The files of the index directory have the same names in both layouts. The index directory of a single file never has the
only copy of a record, so a user may delete it (`storage.journal.index_directory`).

`Place` also names everything that kafkalite can leave beside a store; docs/format.md has the table. Whatever can hold
records belongs in `unfinished_copies` or `damaged_originals`, or a purge would miss it.
"""

import glob
import os.path
import re
from contextlib import AbstractContextManager, closing
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.config import without_login
from kafkalite.errors import ConfigError, StoreLocationError
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.segment import DirectorySegments, Segments, SingleFileSegments
from kafkalite.system import disk, permissions, scratch
from kafkalite.system.access import FileAccess

SUPERBLOCK_NAME: Final = "superblock"
UNFINISHED: Final = "-unfinished"
SINGLE_MACHINE: Final = "KAFKALITE_SINGLE_MACHINE"
"""An environment variable: it describes the machine and not the store, and reaches every command and child process."""
DISCARDED_NAME: Final = "waiting-for-a-copy"
"""The only file of a replica that was deleted to make room for a copy. No application may create a store there."""
VOLUME_ENTRY: Final = re.compile(
    r"lost\+found|System Volume Information|\$RECYCLE\.BIN|desktop\.ini|Thumbs\.db|@eaDir|a?quota\.(user|group)|"
    r"\.fuse_hidden[0-9a-f]+|"
    r"\.(_.*|DS_Store|Trash.*|fseventsd|Spotlight-V100|TemporaryItems|DocumentRevisions-V100|snapshots?|zfs|(git)?keep)",
    re.IGNORECASE,
)
"""What file systems, file managers and placeholders put into a directory that its user considers empty."""
BOOTSTRAP: Final = re.compile(r"[\w.-]+:\d+(,[\w.-]+:\d+)*")
"""The format of `bootstrap.servers` in Kafka clients."""
URL: Final = re.compile(r"\s*([A-Za-z][\w+.-]+):[/\\]|(file|kafka):|[\w.-]+(:[^/\\]*)?@[\w.-]+:")
"""The beginning of a URL, also after a `Path` has collapsed its double slash, or of an address for `scp`."""
_GROUP_AND_OTHERS: Final = 0o066
"""The bits of a mode that let others than the owner read and write."""
DESTINATION_GLOB: Final = "[0-9a-f]" * 16
"""The id of a continuous backup's destination: 16 hexadecimal digits."""


class Place(NamedTuple):
    """Where the files of a store are."""

    path: Path
    """The store's directory or single file."""
    file: Path
    """The file with the superblock. It holds the locks, and identifies the store."""
    index: Path  # type: ignore[assignment]  # This hides `tuple.index`, which a place does not need.
    run: Path
    """The directory for the files through which running processes coordinate, such as the shared page."""
    is_directory: bool

    @property
    def directory(self) -> Path:
        """The directory that the journal's files are entries of."""
        return self.file.parent

    @property
    def index_directory(self) -> Path:
        """The directory of the index and of `run`: the store itself, or the one beside a single file."""
        return self.index.parent

    @property
    def foreign_index_directory(self) -> Path:
        """Where another user's index directory waits for a process that may remove it."""
        return Path(f"{self.path}-index-discarded")

    @property
    def session(self) -> Path:
        """An empty file that tells a crash from a restored copy: see `storage.opening`."""
        return self.run / "session"

    @property
    def index_lock(self) -> Path:
        return self.index.with_name(self.index.name + "-lock")

    @property
    def index_superblock(self) -> Path:
        """The file that identifies an index that was rebuilt for a cleanly closed store: see `storage.opening`."""
        return self.index.with_name(self.index.name + "-seal")

    @property
    def new_index(self) -> Path:
        """The name of an index while it is built."""
        return self.index.with_name(self.index.name + "-new")

    @property
    def checkpoint(self) -> Path:
        return self.index.with_name(self.index.name + "-checkpoint")

    @property
    def reserve(self) -> Path:
        """The file that holds disk space for a time when the disk is full: see `storage.space`."""
        return self.index.with_name(self.index.name + "-reserve")

    @property
    def index_files(self) -> tuple[Path, ...]:
        """The files that a store can create again from its journal."""
        return self.index, self.index_lock, self.index_superblock, self.checkpoint, self.reserve

    def upload_state(self, destination: str) -> Path:
        """Return the file of one continuous backup: see `storage.journal.upload_state`."""
        return self.index.with_name(f"{self.index.name}-upload-{destination}")

    def upload_states(self) -> list[Path]:
        """Return the files of all continuous backups."""
        return sorted(self.index_directory.glob(self.upload_state(DESTINATION_GLOB).name))

    def journal_files(self) -> list[Path]:
        """Return the files that hold the superblock and the segments."""
        if not self.is_directory:
            return [self.file]
        return [self.file, *sorted(self.path.glob("*.segment"))]

    @property
    def replacement(self) -> Path:
        """The path of a store while a vacuum or a repair builds it: see `storage.journal.replacement`."""
        return Path(f"{self.path}.replacing")

    @property
    def intent(self) -> Path:
        """The file that exists while `replacement` takes the store's place."""
        return Path(f"{self.path}.replacing-intent")

    @property
    def replaced(self) -> Path:
        """The name of a store after a vacuum or a migration has replaced it, until it is removed."""
        return Path(f"{self.path}.replaced")

    @property
    def staging(self) -> Path:
        """The directory in which a backup or a restore builds this store."""
        return Path(f"{self.path}{UNFINISHED}")

    @property
    def received(self) -> Path:
        """The path of the leader's copy while a host receives it: see `replication.copying`."""
        return Path(f"{self.path}-received")

    @property
    def etcd(self) -> Path:
        """The directory of a host's own etcd, which has no records."""
        return Path(f"{self.path}-etcd")

    def old_replica(self, *, is_damaged: bool) -> Path:
        """Return the path of a replica that the leader's copy has replaced. Only a damaged one is kept."""
        return Path(f"{self.path}-{'damaged' if is_damaged else 'replaced'}")

    def before_repair(self, number: int | str) -> Path:
        """Return the path of the original that a repair keeps."""
        return Path(f"{self.path}.damaged-{number}")

    def unfinished_copies(self, *, is_replica: bool) -> list[Path]:
        """Return what interrupted operations may have left beside an open store, except `staging`, which has a lock.

        These are only names: `own_files.is_leftover` tells which are the store's.
        """
        paths = [self.replacement]
        if is_replica:  # Beside any other store, a name such as `orders-received` belongs to the user.
            paths += [self.received, self.old_replica(is_damaged=False)]
        if not self.is_directory:
            paths += [self.foreign_index_directory, place_at(self.replaced, is_directory=False).index_directory]
        paths.append(self.replaced)
        return [path for path in paths if disk.exists(path, follow_links=False)]

    def damaged_originals(self) -> list[Path]:
        """Return the damaged stores that were set aside. They may have the last copy of a record."""
        prefix = self.before_repair("").name
        candidates = self.path.parent.glob(glob.escape(prefix) + "*")
        originals = [path for path in candidates if path.name[len(prefix) :].isdecimal()]
        originals.append(self.old_replica(is_damaged=True))
        return sorted(path for path in originals if disk.exists(path, follow_links=False))

    def scratch_directory(self) -> AbstractContextManager[Path]:
        """Provide a directory for temporary files during a `with` block: see `system.scratch`."""
        fallback = self.index_directory if disk.is_dir(self.index_directory) else self.directory
        return scratch.directory(fallback, self.access)

    def entries(self) -> list[str]:
        """Return the sorted names in a directory store, without any `VOLUME_ENTRY` or scratch directory."""
        names = sorted(entry.name for entry in self.path.iterdir())
        return [name for name in names if not VOLUME_ENTRY.fullmatch(name) and not scratch.NAME.fullmatch(name)]

    def refuse_mount_point(self) -> None:
        """Raise `ConfigError` if the store cannot be renamed, as a repair or a copy from the leader requires."""
        if os.path.ismount(self.path):
            raise ConfigError(
                f"{self.path} is a mount point, so a new copy of the store cannot replace it: use a subdirectory of "
                "the volume, and move the store's files there if it has any"
            )

    def access(self) -> FileAccess:
        """Return the mode, owner and group that all files of the store have. Raises `OSError` if there is no store."""
        if not self.is_directory:
            return disk.access_of(self.file)

        directory_access = disk.access_of(self.path)
        try:
            file_access = disk.access_of(self.file)
        except FileNotFoundError:
            # The store has lost its superblock. Its segments were created with the same permissions.
            file_access = disk.access_of(min(self.path.glob("*.segment"), default=self.path))
        return permissions.of_directory_store(directory_access, file_access)

    def correct_access(self, access: FileAccess) -> None:
        """Apply these permissions to the store's existing files, as far as this user is allowed to.

        `path` itself, the single file or the directory, is not changed. Its permissions are the user's choice, from
        which those of the other files are derived (`Place.access`).
        """
        for path in self._paths_to_correct(access):
            permissions.apply_access(path, access)  # For a directory, this includes everything in it.

    def deny_others(self) -> None:
        """Do a `chmod o=` on the store and its index, as far as this user is allowed to. The store may be open."""
        # The superblock's file comes first, because new files get their permissions from it.
        permissions.deny_others(self.file, is_recursive=False)
        permissions.deny_others(self.index_directory, is_recursive=False)
        for path in self._paths_to_correct(self.access()):
            permissions.deny_others(path, is_recursive=True)

    def _paths_to_correct(self, access: FileAccess) -> list[Path]:
        if not self.is_directory:
            return [self.index_directory]

        # The directory may have files of the user too, so the store's own are listed. `mount-ID` needs no permissions:
        # it is empty, and once it is created, it is only listed and removed.
        paths = [*self.index_files, self.run, *self.upload_states(), *self.path.glob("*.segment")]

        # The owner's bits are not compared, so that a superblock that was made read-only stays read-only.
        superblock_access = disk.access_of(self.file)
        has_other_mode = (superblock_access.mode ^ access.mode) & _GROUP_AND_OTHERS
        has_other_owner = (superblock_access.uid, superblock_access.gid) != (access.uid, access.gid)
        if has_other_mode or has_other_owner:
            paths.append(self.file)
        return paths

    def segments(self, store_id: bytes | None) -> Segments:
        """Return the segments of the store with this id, or of any store if it is None. The store's file must exist."""
        if self.is_directory:
            return DirectorySegments(self.file, store_id)
        return SingleFileSegments(self.file, store_id)

    def journal(self, store_id: bytes) -> "closing[Journal]":
        """Open the journal for a `with` block, without the store's locks or its shared page."""
        return closing(Journal(self.segments(store_id), store_id))


def resolve(target: str | os.PathLike[str]) -> Place:
    """Find the store that a path refers to. Links are followed, so two names of a store resolve to the same place.

    An existing directory is a directory store, and so is a new path that ends in a separator or has no suffix. Any
    other path is a single file.

    Raises `ConfigError` for an empty path, a URL, and the address of a Kafka cluster, and `StoreLocationError` if the
    index directory is a link.
    """
    text = os.fspath(target)
    if not text:
        raise ConfigError("the path '' is empty: pass a file, a directory, or ':memory:'")
    if problem := disk.path_problem(text):
        _refuse_non_path(text)
        raise ConfigError(f"{text!r} is not a valid path, because {problem}: choose another one")

    path = disk.real_path(Path(text))
    exists = disk.exists(path)
    if "://" in text or not exists:
        _refuse_non_path(text)

    # Existence is checked before the type, so the answer is the same if another process creates the store meanwhile.
    looks_like_directory = text.endswith(("/", os.sep)) or not path.suffix
    place = place_at(path, is_directory=disk.is_dir(path) if exists else looks_like_directory)

    # `disk` refuses a link only in place of a file or its parent, and `run/` lies one level deeper.
    disk.refuse_links(place.index_directory)
    return place


def place_at(path: Path, *, is_directory: bool) -> Place:
    """Return the place at a path that kafkalite has derived from a store's. Unlike `resolve`, this follows no link."""
    file = path / SUPERBLOCK_NAME if is_directory else path
    index_directory = path if is_directory else path.with_name(path.name + "-index")
    return Place(path, file, index_directory / "index", index_directory / "run", is_directory)


def refuse_shared(place: Place) -> None:
    """Raise `StoreLocationError` if another machine may reach the store's files without seeing its locks."""
    if disk.environment_variable(SINGLE_MACHINE, "").lower() in ("1", "true"):
        return

    nearest_directory = next(filter(disk.exists, place.file.parents), place.directory)
    for path in (place.file, nearest_directory):  # The file may be a mount of its own.
        kind = disk.file_system_type(path)
        if kind.lower().removeprefix("fuse.") in disk.SHARED_FILE_SYSTEMS:
            raise StoreLocationError(
                f"{place.path} is on a virtual machine's shared folder or a network file system ({kind}), whose locks "
                "and maps do not reach other machines: use a local disk, or in Docker a named volume. If only this "
                f"machine ever opens the store, and not its host, set the environment variable {SINGLE_MACHINE}=1"
            )


def _refuse_non_path(text: str) -> None:
    """Refuse what would silently become a local directory with a strange name."""
    redacted = without_login(text)
    if text.startswith("kafka://"):
        raise ConfigError(f"{redacted!r} is a Kafka cluster, and this works only on a local store: pass a path")

    if BOOTSTRAP.fullmatch(text) or text.startswith("kafka:"):
        hosts = text if BOOTSTRAP.fullmatch(text) else redacted.removeprefix("kafka:").lstrip("/\\")
        raise ConfigError(
            f"{redacted!r} looks like the address of a Kafka cluster: write 'kafka://{hosts}', "
            f"or './{redacted}' for a directory"
        )

    if URL.match(text) or "://" in text:
        raise ConfigError(
            f"{redacted!r} is a URL with an unsupported scheme: pass a local path, or 'kafka://HOST:PORT' for a "
            "cluster (TLS and SASL are chosen by security_protocol)"
        )
    if text.startswith(("~/", f"~{os.sep}")):
        raise ConfigError(f"{text!r} would create a directory named '~': expand it with os.path.expanduser()")
