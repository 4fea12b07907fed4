"""A helper for the tests of the encoder."""

from collections.abc import Iterable
from typing import Any

from kafkalite import Record


def only(records: Iterable[Record[Any, Any]]) -> Record[Any, Any]:
    (record,) = records
    return record
