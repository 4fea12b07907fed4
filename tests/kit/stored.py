"""Lets a test see only what is stored. An ordinary read first stores the sends of its process."""

from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from kafkalite.api.writing import write_order


def as_another_process() -> AbstractContextManager[object]:
    """Make the reads in a `with` block ignore the unstored sends. Writes still follow them."""
    return mock.patch.multiple(write_order, before_read=_ignore, try_store_sends=_ignore, has_sends=_ignore)


def _ignore(*_arguments: object) -> bool:
    return False


def stored_values(topic: Any) -> list[Any]:
    """Return the values that another process would read from a blocking topic."""
    with as_another_process():
        return [record.value for record in topic.read()]
