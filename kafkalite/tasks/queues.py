"""The topics that a pool reads.

Unless it was told which queues to run, it reads all that exist. During a deploy, old or new code may enqueue to a queue
that the pool's own code does not name.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

from kafkalite.errors import ConfigError
from kafkalite.tasks.logs import logger
from kafkalite.tasks.topics import LEVELS, TaskTopics

if TYPE_CHECKING:
    from kafkalite import ShareGroup

MAX_DELIVERIES: Final = 32767
"""The highest limit that a share group can have. A task's state has the limits that apply to it."""


class Subscription:
    """A pool's queues, and with `finds_queues` also all others."""

    def __init__(self, topics: TaskTopics, queues: Sequence[str], *, finds_queues: bool) -> None:
        self._topics = topics
        self._finds_queues = finds_queues
        self._own_names = [topics.queue(name, level).name for name in dict.fromkeys(queues) for level in LEVELS]
        self._names = self.current_names()

    def current_names(self) -> list[str]:
        """Return the topics to read now: by priority, and then in the order of the pool's own queues."""
        names = list(self._own_names)
        if self._finds_queues:
            names += sorted(self._topics.existing_queue_topics().difference(names))
        return [name for level in LEVELS for name in names if name.endswith(f".{level}")]

    def group(self) -> "ShareGroup[Any, Any]":
        """Return the share group for the workers."""
        return self._group_of(self._names)

    def changed_group(self) -> "ShareGroup[Any, Any] | None":
        """Return a new share group if topics have appeared or disappeared."""
        names = self.current_names()
        if names == self._names:
            return None

        group = self._group_of(names)
        changed_names = ", ".join(sorted(set(names) ^ set(self._names)))
        logger.info("the queues have changed (%s): replacing the workers as they finish their tasks", changed_names)
        self._names = names
        return group

    def _group_of(self, names: list[str]) -> "ShareGroup[Any, Any]":
        topics = self._topics
        return topics.store.share_group(topics.prefix, names, priority=True, max_delivery_count=MAX_DELIVERIES)


def check_queues(topics: TaskTopics, queues: Sequence[str], declared: Sequence[str]) -> None:
    """Raise `ConfigError` for a queue that is neither declared nor in the store, and so is probably misspelled."""
    for name in queues:
        topic_names = [topics.queue_topic_name(name, level) for level in LEVELS]
        if name not in declared and topics.existing_queue_topics().isdisjoint(topic_names):
            raise ConfigError(f"there is no queue {name!r}: pass one or more of {list(declared)}")
