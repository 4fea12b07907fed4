"""The targets of the contract, how a test excludes one, and the helpers that several test modules share."""

from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import Record
from tests.kit.apache_kafka import SHARE_GROUPS_KAFKA, apache_kafka

LOCAL = ("file", "directory", "memory")
SERVERS = ("served", "replicated")
"""kafkalite's own servers. Only operations on files may be excluded for them."""
CLUSTERS = ("plain", "kafka")
"""Apache Kafka, and its stand-in for `tests/unit`: a kafkalite server that hides its extension APIs."""
TARGETS = (*LOCAL, *SERVERS, *CLUSTERS)


def over(*, clusters: str | None = None, **excluded: str) -> pytest.MarkDecorator:
    """Run a test on all targets except these, each with its reason. `clusters` stands for both of `CLUSTERS`."""
    excluded_names = set(excluded)
    assert excluded_names <= set(TARGETS) - set(SERVERS)

    if clusters:
        excluded_names.update(CLUSTERS)
    return only(*(name for name in TARGETS if name not in excluded_names))


def only(*names: str) -> pytest.MarkDecorator:
    """Run a test only on these targets, for example to show what they refuse."""
    return pytest.mark.parametrize("target", [case(name) for name in names], indirect=True)


def blocking_only(_reason: str) -> pytest.MarkDecorator:
    """Run a test without asyncio, and say why."""
    return pytest.mark.parametrize("connect", ["blocking"], indirect=True)


def case(name: str) -> object:
    """Return a target as a parameter, with the markers that its tests need."""
    marks = []
    if name in ("replicated", "kafka"):
        marks += [pytest.mark.full, pytest.mark.xdist_group(name)]
    if name == "replicated":
        marks.append(pytest.mark.needs("etcd"))
    if name not in LOCAL:
        marks.append(pytest.mark.real_time)
    return pytest.param(name, marks=marks)


def contents(store: kafkalite.Store) -> dict[str, object]:
    """Return everything that a refused call must leave unchanged."""
    topics = [store.topic(name, create=False) for name in store.topics()]
    state: dict[str, object] = {}
    for topic in topics:
        state[topic.name] = (topic.beginning_offsets(), topic.end_offsets(), topic.settings)

    offsets_by_group = {}
    for group in store.admin.groups():
        offsets = [partition.committed for partition in group.partitions]
        if any(offsets):
            offsets_by_group[group.group_id] = offsets

    return state | {"groups": offsets_by_group}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an Apache Kafka that is recent enough to have share groups."""
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1, version=SHARE_GROUPS_KAFKA) as cluster:
        yield cluster.bootstrap


Table = kafkalite.Topic[str, int | None]
PAGES = [f"page-{number % 13}" for number in range(10_000)]
"""The page of each click that the tests of stateful processing count."""


def table_of(store: kafkalite.Store, name: str = "counts", **settings: Any) -> Table:
    """Open or create a topic that holds a count for each key."""
    return store.topic(name, key=str, value=kafkalite.optional(int), key_index=True, **settings)


def as_dict(table: Table) -> dict[str | None, int | None]:
    return {record.key: record.value for record in table.items()}


def value_of(record: Record[Any, Any] | None) -> Any:
    return None if record is None else record.value


def increment(transaction: kafkalite.Transaction, table: Table, key: str) -> None:
    count = value_of(transaction.get(table, key)) or 0
    transaction.send(table, count + 1, key=key)
