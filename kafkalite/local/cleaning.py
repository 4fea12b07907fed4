"""Starts the regular cleaning of a store, and gives the cleaner its view of groups."""

from collections.abc import Iterable

from kafkalite.common.topic_state import TopicState
from kafkalite.storage.cleaner.scheduler import scheduler_of
from kafkalite.storage.engine import Engine


def start_cleaner(engine: Engine) -> None:
    """Clean regularly while the store is open. Call it again after the store's settings change."""
    if not engine.is_read_only:
        scheduler_of(engine).start(engine, _Groups())


class _Groups:
    """Groups are slow to import, and by default the cleaner does not need them."""

    def delete_unused(self, engine: Engine, oldest_ms: int) -> int:
        from kafkalite.local.groups.admin import delete_unused  # noqa: PLC0415

        return delete_unused(engine, oldest_ms)

    def finished(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> dict[int, int]:
        from kafkalite.local.groups.finished import finished  # noqa: PLC0415

        return finished(engine, topic, partitions)
