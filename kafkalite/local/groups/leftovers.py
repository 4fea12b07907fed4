"""Removal of the member files that killed processes have left in `run/members`.

A consumer group removes its own dead members. That misses the members of share groups, of groups that are never used
again, and those that were killed while they joined or left. So each process removes them before its first member joins.
"""

import contextlib

from kafkalite.backend.operation import Append, Priority
from kafkalite.errors import StoreBusyError, StoreFullError
from kafkalite.storage.engine import Engine
from kafkalite.storage.snapshot import Snapshot
from kafkalite.system.member_file import file_name

TIMEOUT = 1.0
"""The seconds that the removal waits for the write lock."""


def remove_once(engine: Engine) -> None:
    """Remove all dead members and their files, unless this process has already done so."""
    files = engine.member_files
    if files.is_swept:
        return

    with contextlib.suppress(StoreBusyError, StoreFullError):  # The next member tries again.
        if files.unlocked():
            _remove(engine)
        files.is_swept = True


def _remove(engine: Engine) -> None:
    """Remove the dead members of consumer groups, and then the unlocked files that belong to none of their members."""
    # A process that uses only share groups rarely needs these modules.
    from kafkalite.local.groups.group_log import members_of  # noqa: PLC0415
    from kafkalite.local.groups.heartbeat import heartbeat_service  # noqa: PLC0415

    files = engine.member_files

    def remove_unused_files(snapshot: Snapshot) -> list[Append]:
        unused_names = files.unlocked()
        for member_ids in members_of(snapshot, unused_names).values():
            unused_names -= set(map(file_name, member_ids))
        for name in unused_names:
            files.remove(name)
        return []

    heartbeat_service(engine).remove_dead_members(TIMEOUT)
    if files.unlocked():
        # This needs the write lock, under which a static member that is away may get its file before its record.
        engine.decide(remove_unused_files, TIMEOUT, waits=False, priority=Priority.DRAINING)
