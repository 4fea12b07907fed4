"""What opening a store acquires, and closing it releases."""

from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.storage.index.database import Index
from kafkalite.storage.journal.journal import Journal
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.system.locks import Locks
from kafkalite.system.shared_page import SharedPage

OPEN_TIMEOUT: Final = 60.0
"""How long opening and closing wait for another process, unless that is making progress with a rebuild."""


class Opened(NamedTuple):
    """An open store's resources. `superblock` is from the time of the opening, and names the index in use."""

    fd: int
    locks: Locks
    environment: Index
    journal: Journal
    page: SharedPage
    run: Path | None
    """The directory `run/`; None if this user may not write to the store."""
    superblock: Superblock
    is_new: bool = False
    """Whether this opening has created the store."""

    @property
    def is_read_only(self) -> bool:
        return self.run is None
