"""The targets of the contract, and how a test excludes one."""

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
"""Apache Kafka, and its stand-in for the unit tier: a kafkalite server that hides its extension APIs."""
TARGETS = (*LOCAL, *SERVERS, *CLUSTERS)


def over(*, clusters: str | None = None, **excluded: str) -> pytest.MarkDecorator:
    """Run a test on all targets except these, each with its reason. `clusters` stands for both of `CLUSTERS`."""
    assert set(excluded) <= set(TARGETS) - set(SERVERS)
    return only(*(name for name in TARGETS if name not in excluded and not (clusters and name in CLUSTERS)))


def only(*names: str) -> pytest.MarkDecorator:
    """Run a test on these targets: one of what they refuse, for example."""
    return pytest.mark.parametrize("target", [case(name) for name in names], indirect=True)


def blocking_only(_reason: str) -> pytest.MarkDecorator:
    """Run a test without asyncio, and say why."""
    return pytest.mark.parametrize("connect", ["blocking"], indirect=True)


def case(name: str) -> object:
    """Return a target as a parameter."""
    marks = [pytest.mark.full, pytest.mark.xdist_group(name)] if name in ("replicated", "kafka") else []
    if name == "replicated":
        marks.append(pytest.mark.needs("etcd"))
    if name in ("served", "plain"):
        marks.append(pytest.mark.slow)  # they wait for librdkafka's timers
    if name not in LOCAL:
        marks.append(pytest.mark.real_time)
    return pytest.param(name, marks=marks)


def contents(store: kafkalite.Store) -> dict[str, object]:
    """Return everything that a refused call must leave unchanged."""
    topics = [store.topic(name, create=False) for name in store.topics()]
    found: dict[str, object] = {one.name: (one.beginning_offsets(), one.end_offsets(), one.settings) for one in topics}
    offsets = {group.group_id: [one.committed for one in group.partitions] for group in store.admin.groups()}
    return found | {"groups": {name: committed for name, committed in offsets.items() if any(committed)}}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of an Apache Kafka that is recent enough."""
    with apache_kafka(tmp_path_factory.mktemp("kafka"), 1, version=SHARE_GROUPS_KAFKA) as found:
        yield found.bootstrap


Table = kafkalite.Topic[str, int | None]
PAGES = [f"page-{number % 13}" for number in range(10_000)]


def table_of(store: kafkalite.Store, name: str = "counts", **settings: Any) -> Table:
    return store.topic(name, key=str, value=kafkalite.optional(int), key_index=True, **settings)


def as_dict(table: Table) -> dict[str | None, int | None]:
    return {record.key: record.value for record in table.items()}


def value_of(record: Record[Any, Any] | None) -> Any:
    return None if record is None else record.value


def increment(transaction: kafkalite.Transaction, table: Table, key: str) -> None:
    transaction.send(table, (value_of(transaction.get(table, key)) or 0) + 1, key=key)
