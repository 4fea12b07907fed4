"""Withdrawing a replica: the processes that have its directory open stop reading it, and release its files.

A host that replaces its replica by the leader's copy cannot wait for local readers. So it increments a counter in the
shared page, which every snapshot compares with its value at the opening (`Index.is_withdrawn`). Nothing durable
changes, and a process that opens the directory later is not affected: after a crash of the host, or if it is kept as
damaged.

Each process also checks a replica once a second (`Engine._watch_replica`). That frees the files of an idle handle, and
withdraws one that the counter misses because it has no page, or because the host died just after the rename.
"""

import contextlib
from pathlib import Path

from kafkalite.errors import KafkaliteError
from kafkalite.runtime import interrupts
from kafkalite.storage.journal.place import place_at
from kafkalite.system.shared_page import ARMED_MASK, SharedPage, read_leftover_page
from kafkalite.system.wakeup import Wakeup


def withdraw(path: Path) -> None:
    """Make all open handles of the directory at `path` raise `StoreGoneError`, and wake their readers.

    Call it after the directory was renamed, so that no process opens it afterward, and before its files are removed.
    It takes no lock and no disk space, and the directory may be damaged or missing.
    """
    run_directory = place_at(path, is_directory=True).run
    with interrupts.suppress(OSError, KafkaliteError):
        # Without a complete page, `SharedPage` would write a new one, which no process has mapped.
        if not read_leftover_page(run_directory):
            return

        with contextlib.closing(SharedPage(run_directory)) as page:
            page.withdrawals[0] += 1
            # A reader that has already located its batches takes no new snapshot. This makes it drop its maps.
            page.segment_changes[0] += 1
            # All logs share this many wake-up flags, so these ids reach every waiting reader.
            all_logs = range(ARMED_MASK + 1)
            Wakeup(run_directory, page).notify(all_logs)
