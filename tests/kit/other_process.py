"""Lets a test see only what is stored. An ordinary read first stores the sends of its process."""

from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from kafkalite.api.writing.write_order import EarlierSends


def as_another_process() -> AbstractContextManager[object]:
    """Make the reads in a `with` block ignore the unstored sends."""
    return mock.patch.object(EarlierSends, "_find", return_value=[])


def stored_values(topic: Any) -> list[Any]:
    """Return the values that another process would read from a blocking topic."""
    with as_another_process():
        return [record.value for record in topic.read()]
