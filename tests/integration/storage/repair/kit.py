"""A damaged store to repair."""

from pathlib import Path

from tests.unit.storage.kit import LOG, flip
from tests.unit.storage.repair.repair_kit import BODY, batch_at, shop


def broken() -> OSError:
    return OSError(5, "the disk is broken")


def damaged_shop(path: Path) -> None:
    flip(path, batch_at(shop(path), LOG, 1) + BODY)
