"""Starts the regular cleaning of a store, including the expiration of groups, which `storage` knows nothing about."""

from kafkalite.storage.cleaner.scheduler import scheduler_of
from kafkalite.storage.engine import Engine


def start_cleaner(engine: Engine) -> None:
    """Clean regularly while the store is open. Call it again after the store's settings change."""
    if not engine.is_read_only:
        scheduler_of(engine).start(engine, _expire_groups)


def _expire_groups(engine: Engine, oldest_ms: int) -> int:
    from kafkalite.local.groups.admin import delete_unused  # noqa: PLC0415  (slow to import, and off by default)

    return delete_unused(engine, oldest_ms)
