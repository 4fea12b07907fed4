"""Users, ACLs, settings, statistics, SQL, and the operations on files."""

import contextlib
from functools import partial
from operator import sub
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl
from kafkalite.errors import AuthenticationError, ConfigError, UnsupportedError
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.contract.kit import CLUSTERS, LOCAL, SERVERS, only, over

LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": "admin", "sasl.password": "secret"}


def log_in(url: str) -> kafkalite.Store:
    """Connect as the new user. As in Kafka, the other brokers learn of a user a moment after the one that stored it."""
    stores: list[kafkalite.Store] = []

    def is_accepted() -> bool:
        with contextlib.suppress(AuthenticationError):
            stores.append(kafkalite.connect(url, config=LOGIN))
        return bool(stores)

    until(is_accepted)
    return stores[0]


def restart_without_users(hosts: Any) -> None:
    """Leave all hosts open to the next tests. A follower that starts before it sees the deletion would refuse them."""
    for name in hosts.members():
        with kafkalite.connect(hosts.directory / name, create=False) as replica:
            until(lambda: not replica.admin.users(), f"host {name} has no users")
    hosts.restart()
    for member in hosts.members().values():
        with WireClient(member.host, member.port) as client:
            client.call(METADATA, MetadataRequest(topics=[]))


@over(plain="it takes Kafka's two requests for a user, and asks for a login after the first")
def test_users_are_added_listed_and_deleted(
    store: kafkalite.Store, target: str, request: pytest.FixtureRequest
) -> None:
    name = request.node.callspec.params["target"]
    owner = request.getfixturevalue("served_store") if name == "served" else None  # no client may lock itself out
    (owner or store).admin.add_user("admin", "secret")
    with log_in(target) if name in SERVERS else contextlib.nullcontext(store) as logged_in:
        logged_in.admin.add_user("bob", "other")
        assert logged_in.admin.users() == ["admin", "bob"]
        logged_in.admin.delete_user("bob")
        assert logged_in.admin.users() == ["admin"]
        (owner or logged_in).admin.delete_user("admin")
    if name == "replicated":  # a server that has had users asks for a login until it is restarted
        restart_without_users(request.getfixturevalue("replicated"))


def test_acls_are_added_listed_and_deleted(store: kafkalite.Store) -> None:
    acls = [
        Acl("User:alice", "DESCRIBE", "CLUSTER", "kafka-cluster"),
        Acl("User:*", "READ", "GROUP", "team-", "PREFIXED"),
        Acl("User:alice", "WRITE", "TOPIC", "*", host="10.0.0.1", permission="DENY"),
        Acl("User:alice", "ALL", "TRANSACTIONAL_ID", "job"),
    ]
    store.admin.add_acls(*reversed(acls), acls[0])
    assert store.admin.acls() == acls
    store.admin.delete_acls(acls[1], acls[2], Acl("User:bob", "READ", "TOPIC", "*"))
    assert store.admin.acls() == [acls[0], acls[3]]
    store.admin.delete_acls(*acls)
    assert store.admin.acls() == []


@over(clusters="its brokers have their own configuration")
def test_the_store_is_configured_flushed_and_measured(store: kafkalite.Store) -> None:
    store.admin.add_acls(Acl("User:alice", "READ", "TOPIC", "t"))
    store.admin.clear_acls()
    assert store.admin.acls() == []
    store.alter(flush_interval_ms=1234)
    assert store.settings["flush_interval_ms"] == 1234
    before = store.admin.stats()
    store.topic("t", partitions=3).append_many([b"a", b"b"], partition=0)
    store.flush()
    after = store.admin.stats()
    assert (after.topics, after.partitions) == (before.topics + 1, before.partitions + 3)
    assert after.records >= before.records + 2
    assert 0 < (after.disk_free_bytes or 0) <= (after.disk_size_bytes or 0)
    assert (after.backup_lag_seconds, after.backup_lag_bytes) == (None, None)


def test_brokers_count_their_partitions(target: str, store: kafkalite.Store) -> None:
    before = store.admin.brokers()  # Apache Kafka may have internal topics
    store.topic("t", partitions=3)
    addresses = target.removeprefix("kafka://").split(",") if target.startswith("kafka://") else []
    assert [one[:3] for one in before] == [(number, address, True) for number, address in enumerate(addresses, 1)]

    def added() -> list[tuple[int, ...]]:
        pairs = zip(before, store.admin.brokers(), strict=True)
        return sorted(tuple(map(sub, new[3:], old[3:])) for old, new in pairs)

    until(lambda: added() == [(0, 3, 3)] * len(addresses[1:]) + [(3, 3, 3)] * len(addresses[:1]))


@pytest.mark.slow
def test_sql_and_arrow_read_topics(store: kafkalite.Store) -> None:
    orders = store.topic("orders", partitions=2, value=kafkalite.JSON)
    orders.append_many([{"item": item, "count": count} for item, count in (("tea", 1), ("jam", 2), ("tea", 4))])
    rows = store.sql("SELECT item, sum(count) FROM orders GROUP BY item ORDER BY item")
    assert [tuple(row) for row in rows] == [("jam", 2), ("tea", 5)]
    if isinstance(orders, kafkalite.Topic):  # asyncio has no `to_arrow`
        assert sorted(orders.to_arrow().read_all()["count"].to_pylist()) == [1, 2, 4]


@pytest.mark.slow
@pytest.mark.matrix  # tests/integration/sql/test_network.py covers a served store
def test_a_streaming_insert_resumes_where_it_stopped(store: kafkalite.Store) -> None:
    source = store.topic("source", value=kafkalite.JSON)
    for numbers in ([1, 2, 3], [4, 5, 6]):
        source.append_many([{"n": n} for n in numbers])
        next(
            row
            for row in store.sql("INSERT INTO even SELECT n FROM source WHERE n % 2 = 0 EMIT CHANGES")
            if row["read"] >= 3
        )
    assert [record.value for record in store.topic("even", value=kafkalite.JSON).read()] == [
        {"n": n} for n in (2, 4, 6)
    ]


@pytest.mark.slow
@pytest.mark.matrix
def test_a_persistent_query_keeps_its_state_in_the_store(store: kafkalite.Store) -> None:
    from kafkalite.sql import QueryRunner

    stock = store.topic("stock", value=kafkalite.optional(kafkalite.JSON), cleanup_policy="compact")
    stock.append_many([{"n": 1}, {"n": 2}], keys=[b"tea", b"jam"])
    store.sql("CREATE TABLE total AS SELECT sum(n) AS n FROM stock")
    QueryRunner(store).run(until="end")
    stock.append_many([{"n": 5}, None], keys=[b"tea", b"jam"])
    QueryRunner(store).run(until="end")
    assert list(store.sql("SELECT n FROM total")) == [(5,)]
    assert [(row["name"], row["read"], row["lag"]) for row in store.sql("SHOW QUERIES")] == [("total", 4, 0)]
    store.sql("DROP TABLE total DELETE TOPIC")
    assert list(store.sql("SHOW QUERIES")) == []


@only(*LOCAL)
def test_a_local_store_has_operations_on_files(store: kafkalite.Store, tmp_path: Path) -> None:
    store.topic("t").append(b"x")
    assert store.compact().problems == ()
    assert kafkalite.check(store.backup(tmp_path / "backup.klite").path).ok


@only(*LOCAL, *SERVERS)
def test_a_store_is_compacted_and_purged_on_request(store: kafkalite.Store) -> None:
    table = store.topic("table", cleanup_policy="compact")
    table.append_many([b"old", b"new"], keys=[b"k", b"k"])
    report = store.compact(purge=True)
    assert report.problems == ()
    assert report.freed_bytes > 0
    assert [record.value for record in table.read()] == [b"new"]


@only(*CLUSTERS)
def test_apache_kafka_cannot_be_told_to_purge(store: kafkalite.Store) -> None:
    with pytest.raises(UnsupportedError, match="cannot be told to purge"):
        store.compact(purge=True)


@only(*SERVERS, *CLUSTERS)
def test_a_connection_refuses_operations_on_files(store: kafkalite.Store, tmp_path: Path) -> None:
    copy = tmp_path / "copy.klite"
    calls = [store.check, partial(store.backup, copy)]
    for call in calls:
        with pytest.raises(UnsupportedError, match="works on the files of a store"):
            call()
    for function in (kafkalite.check, kafkalite.vacuum):
        with pytest.raises(ConfigError, match="kafka://"):
            function(store.location)
    assert not copy.exists()
