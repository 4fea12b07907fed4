"""The way into `storage.migration`, which is imported only for a store of an earlier format."""

import os

from kafkalite.storage.journal import own_files, replacement, superblock
from kafkalite.storage.journal.place import Place


def locate_migrated(target: str | os.PathLike[str], *, as_replica: bool = False) -> Place:
    """Like `replacement.locate`, after migrating the store if it has an earlier format.

    Only the host that may lead passes `as_replica`. Otherwise a replica is left as it is, and opening it raises.
    """
    place = replacement.locate(target)
    while is_due(place, as_replica=as_replica):
        from kafkalite.storage.migration.migrate import try_migrate  # noqa: PLC0415  (most processes never need it)

        try_migrate(place)
        place = replacement.locate(place.path)
    return place


def is_due(place: Place, *, as_replica: bool = False) -> bool:
    """Return whether `locate_migrated` would migrate a store."""
    block = superblock.read_old(place.file)
    if block is None:
        return own_files.has_old_index(place)
    return as_replica or not block.copy
