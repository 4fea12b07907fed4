"""Starts the regular cleaning of a store, and gives the cleaner its view of groups."""

from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import product

from kafkalite.backend.topic_state import TopicState
from kafkalite.errors import KafkaliteError
from kafkalite.storage.cleaner.scheduler import scheduler_of
from kafkalite.storage.engine import Engine


def start_cleaner(engine: Engine) -> None:
    """Clean regularly while the store is open. Call it again after the store's settings change."""
    if not engine.is_read_only:
        scheduler_of(engine).start(engine, LocalGroups())


class LocalGroups:
    """The operations on groups that the cleaner needs. The cleaner is in a lower layer, and cannot import them.

    The methods import their modules on first use: that is slow, and by default the cleaner does not need groups.
    """

    def delete_unused(self, engine: Engine, oldest_ms: int) -> int:
        """Delete the consumer groups that are unused since `oldest_ms`. Return how many keys all groups had before."""
        from kafkalite.local.groups.admin import delete_unused  # noqa: PLC0415

        return delete_unused(engine, oldest_ms)

    def finished(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> dict[int, int]:
        """Return the offset before which all groups have finished, for the partitions that have such records."""
        from kafkalite.local.groups.finished import finished  # noqa: PLC0415

        return finished(engine, topic, partitions)

    def unfinished_offsets(self, engine: Engine, topic: TopicState, partition: int) -> dict[str, int]:
        """Return the first offset of a partition that each of the topic's groups has not finished."""
        from kafkalite.local.groups.finished import unfinished_offsets  # noqa: PLC0415

        return unfinished_offsets(engine, topic, partition)

    def forget_retries(self, engine: Engine, topic: TopicState, partitions: Iterable[int]) -> None:
        """Remove the retries of deleted records from all share groups of a topic.

        A retry is the stored offset of a record that a share group will deliver again after a delay.
        """
        if group_ids := engine.read(lambda snapshot: snapshot.share_groups_of(topic.topic_id)):
            from kafkalite.local.share_groups.retries import forget_deleted  # noqa: PLC0415

            for partition, group_id in product(partitions, group_ids):
                forget_deleted(engine, group_id, topic, partition)


def delete_key(engine: Engine, topic: TopicState, key: bytes, charge: Callable[[int], None] | None = None) -> int:
    """Delete all records of a key, and then their retries; return the number of records.

    The affected batches are replaced by copies without the key. `charge` is called with the size of those, in bytes.
    """
    from kafkalite.storage.cleaner import key_deletion  # noqa: PLC0415  (slow to import)

    count = key_deletion.delete_key(engine, topic, key, charge)
    # The key is deleted even if this fails. A remaining retry is harmless, because it finds no record.
    with suppress(KafkaliteError):
        LocalGroups().forget_retries(engine, topic, range(topic.partition_count))
    return count
