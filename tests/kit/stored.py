"""Lets a test see only what is stored. An ordinary read first stores the sends of its process."""

from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from kafkalite.api.writing import write_order


def as_another_process() -> AbstractContextManager[object]:
    """Make the reads in a `with` block ignore the unstored sends. Writes still follow them."""
    return mock.patch.object(write_order, "sends_to", _no_sends)


def _no_sends(backend: Any, *_arguments: object) -> write_order.EarlierSends:
    return write_order.EarlierSends(backend, {})


def stored_values(topic: Any) -> list[Any]:
    """Return the values that another process would read from a blocking topic."""
    with as_another_process():
        return [record.value for record in topic.read()]
