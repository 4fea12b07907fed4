"""Takes checkpoints of the index, and observes the recoveries from them."""

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import StoreBusyError
from kafkalite.storage import recovery
from kafkalite.storage.cleaner.cleaner import Cleaner
from kafkalite.storage.index import checkpoint, index
from kafkalite.storage.journal import segment
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.opening import rebuilding
from kafkalite.storage.repair.check import TABLE_NAMES
from tests.kit.manual_clock import until
from tests.unit.storage.kit import abandon, reboot

Recoveries = list[bool]
TABLES = TABLE_NAMES.keys() - {index.SEGMENTS}


@pytest.fixture
def recoveries(monkeypatch: pytest.MonkeyPatch) -> Recoveries:
    """For each completed recovery, whether it resumed from a checkpoint. This also simulates a reboot."""
    outcomes: Recoveries = []
    go_on = rebuilding._resume_from_checkpoint

    def watch(*given: object, is_copy: bool) -> Superblock | None:
        recovered = go_on(*given, is_copy=is_copy)  # type: ignore[arg-type]
        outcomes.append(recovered is not None)
        return recovered

    monkeypatch.setattr(rebuilding, "_resume_from_checkpoint", watch)
    monkeypatch.setattr(segment, "FIRST_SIZE", 8192)
    monkeypatch.setattr(Cleaner, "_run_once", lambda _: False)  # nothing is cleaned in the background, unseen
    return outcomes


def take(store: kafkalite.Store) -> None:
    engine = engine_of(store)

    def is_taken() -> bool:
        try:
            checkpoint.take(engine.index, engine.current_location(), lambda _: engine.flush())
        except StoreBusyError:  # the background thread is taking one
            return False
        return True

    until(is_taken, "the checkpoint is taken")


def cut(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    """The power is cut, and comes back."""
    abandon(store)
    reboot(monkeypatch)


def rows(store: kafkalite.Store) -> dict[bytes, bytes]:
    """The rows of the index that are derived and have an effect, but for the segments: a recovery begins one."""
    with engine_of(store).reading, engine_of(store).snapshot() as transaction:
        removed = recovery.StaleRows(transaction)
        table_rows = {key: removed.effect(key, value) for key, value in transaction.cursor() if key[:1] in TABLES}
    return {key: value for key, value in table_rows.items() if value is not None}
