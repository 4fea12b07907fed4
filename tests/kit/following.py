"""Observes the scans that the followers of keys share.

A *follower* is a read of one key that waits for new records. A *scan* reads the topic, and wakes those followers whose
key it finds.
"""

from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite.api import following
from kafkalite.system import forking
from tests.kit.manual_clock import until


def follow(topic: kafkalite.Topic[Any, Any], key: object, **options: Any) -> Iterator[Any]:
    """Follow a key without a timeout, whose last lookup would hide a lost wake-up."""
    return topic.read(key=key, until=None, **options)


def scans() -> list[following.Scan]:
    """Return the open scans."""
    with following._locks[forking.forks]:
        return [scan for scan in following._scans.values() if not scan.is_closed]


def sleepers() -> int:
    """Return how many followers wait for an open scan."""
    count = 0
    with following._locks[forking.forks]:
        for scan in scans():
            for followers in scan.followers.values():
                count += len([follower for follower in followers if follower.wakers])
    return count


def until_scanned(end: int) -> None:
    """Wait until a scan has reached an offset of partition 0."""
    until(lambda: any(scan.positions[0] >= end for scan in scans()))


def count_calls(patch: pytest.MonkeyPatch, calls: Counter[str], owner: object, *names: str) -> None:
    """Count the calls of methods, by name."""

    def counting(method: Any) -> Any:
        def counted(*arguments: Any, **options: Any) -> Any:
            calls[method.__name__] += 1
            return method(*arguments, **options)

        return counted

    for name in names:
        patch.setattr(owner, name, counting(getattr(owner, name)))
