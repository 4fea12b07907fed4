"""Topics and values that the tests of the blocking API share."""

from typing import Any, Final

import pytest

from kafkalite import Store, Topic
from tests.unit.local.groups.kit import filled

AN_HOUR: Final = 3_600_000


@pytest.fixture
def topic(store: Store) -> Topic[Any, Any]:
    return filled(store)


def values(topic: Topic[Any, Any], **how: Any) -> list[Any]:
    return [record.value for record in topic.read(**how)]


@pytest.fixture
def jobs(store: Store) -> Topic[bytes, int]:
    """A topic with the jobs 0 to 9."""
    topic = store.topic("jobs", value=int)
    topic.append_many(range(10))
    return topic
