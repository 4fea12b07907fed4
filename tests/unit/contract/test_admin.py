"""Users, ACLs, settings, statistics, SQL, and the operations on files."""

import contextlib
from functools import partial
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
    target_name = request.node.callspec.params["target"]
    # No client may lock itself out, so the served store itself adds the first user and deletes the last.
    is_served = target_name == "served"
    owner = request.getfixturevalue("served_store") if is_served else store
    owner.admin.add_user("admin", "secret")

    connection = log_in(target) if target_name in SERVERS else contextlib.nullcontext(store)
    with connection as client:
        client.admin.add_user("bob", "other")
        assert client.admin.users() == ["admin", "bob"]

        client.admin.delete_user("bob")
        assert client.admin.users() == ["admin"]

        if is_served:
            owner.admin.delete_user("admin")
        else:
            client.admin.delete_user("admin")

    if target_name == "replicated":
        # A server that has had users asks for a login until it is restarted.
        restart_without_users(request.getfixturevalue("replicated"))


def test_acls_are_added_listed_and_deleted(store: kafkalite.Store) -> None:
    acls = [
        Acl("User:alice", "DESCRIBE", "CLUSTER", "kafka-cluster"),
        Acl("User:*", "READ", "GROUP", "team-", "PREFIXED"),
        Acl("User:alice", "WRITE", "TOPIC", "*", host="10.0.0.1", permission="DENY"),
        Acl("User:alice", "ALL", "TRANSACTIONAL_ID", "job"),
    ]

    store.admin.add_acls(*reversed(acls), acls[0])
    assert store.admin.acls() == acls  # they are sorted, and the duplicate is ignored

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
    assert after.topics == before.topics + 1
    assert after.partitions == before.partitions + 3
    assert after.records >= before.records + 2
    assert after.disk_free_bytes is not None
    assert after.disk_size_bytes is not None
    assert 0 < after.disk_free_bytes <= after.disk_size_bytes
    assert after.backup_lag_seconds is None
    assert after.backup_lag_bytes is None


def test_brokers_count_their_partitions(target: str, store: kafkalite.Store) -> None:
    addresses = []  # a local store has no brokers
    if target.startswith("kafka://"):
        addresses = target.removeprefix("kafka://").split(",")
    before = store.admin.brokers()  # Apache Kafka may have internal topics

    store.topic("t", partitions=3)

    assert [(broker.node_id, broker.address) for broker in before] == list(enumerate(addresses, 1))
    assert all(broker.is_online is True for broker in before)

    def added_counts() -> list[tuple[int, int, int]]:
        counts = []
        for old, new in zip(before, store.admin.brokers(), strict=True):
            leaders = new.leader_count - old.leader_count
            replicas = new.replica_count - old.replica_count
            in_sync_replicas = new.in_sync_count - old.in_sync_count
            counts.append((leaders, replicas, in_sync_replicas))
        return sorted(counts)

    # Every broker has an in-sync replica of the three partitions, and one broker leads them all.
    expected_counts = [(0, 3, 3)] * len(addresses)
    if addresses:
        expected_counts[-1] = (3, 3, 3)
    until(lambda: added_counts() == expected_counts)


def test_sql_and_arrow_read_topics(store: kafkalite.Store) -> None:
    orders = store.topic("orders", partitions=2, value=kafkalite.JSON)
    orders.append_many([{"item": "tea", "count": 1}, {"item": "jam", "count": 2}, {"item": "tea", "count": 4}])

    rows = store.sql("SELECT item, sum(count) FROM orders GROUP BY item ORDER BY item")
    assert [tuple(row) for row in rows] == [("jam", 2), ("tea", 5)]

    if isinstance(orders, kafkalite.Topic):  # asyncio has no `to_arrow`
        table = orders.to_arrow().read_all()
        assert sorted(table["count"].to_pylist()) == [1, 2, 4]


def test_a_streaming_insert_resumes_where_it_stopped(store: kafkalite.Store) -> None:
    source = store.topic("source", value=kafkalite.JSON)
    statement = "INSERT INTO even SELECT n FROM source WHERE n % 2 = 0 EMIT CHANGES"

    for numbers in ([1, 2, 3], [4, 5, 6]):
        source.append_many([{"n": n} for n in numbers])
        # The statement yields its progress. Abandon it once it has read the three new records.
        next(progress for progress in store.sql(statement) if progress["read"] >= 3)

    output = store.topic("even", value=kafkalite.JSON)
    assert [record.value for record in output.read()] == [{"n": 2}, {"n": 4}, {"n": 6}]


def test_a_persistent_query_keeps_its_state_in_the_store(store: kafkalite.Store) -> None:
    from kafkalite.sql import QueryRunner

    stock = store.topic("stock", value=kafkalite.optional(kafkalite.JSON), cleanup_policy="compact")
    stock.append_many([{"n": 1}, {"n": 2}], keys=[b"tea", b"jam"])
    store.sql("CREATE TABLE total AS SELECT sum(n) AS n FROM stock")
    QueryRunner(store).run(until="end")

    stock.append_many([{"n": 5}, None], keys=[b"tea", b"jam"])
    QueryRunner(store).run(until="end")

    assert list(store.sql("SELECT n FROM total")) == [(5,)]  # tea was replaced, and jam deleted
    (query,) = store.sql("SHOW QUERIES")
    assert query["name"] == "total"
    assert query["read"] == 4
    assert query["lag"] == 0

    store.sql("DROP TABLE total DELETE TOPIC")
    assert list(store.sql("SHOW QUERIES")) == []


@only(*LOCAL)
def test_a_local_store_has_operations_on_files(store: kafkalite.Store, tmp_path: Path) -> None:
    store.topic("t").append(b"x")

    compaction = store.compact()
    assert compaction.problems == ()

    backup = store.backup(tmp_path / "backup.klite")
    assert kafkalite.check(backup.path).ok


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
    with pytest.raises(UnsupportedError, match=r"brokers .* purge"):
        store.compact(purge=True)


@only(*SERVERS, *CLUSTERS)
def test_a_connection_refuses_operations_on_files(store: kafkalite.Store, tmp_path: Path) -> None:
    copy = tmp_path / "copy.klite"
    calls = [store.check, partial(store.backup, copy)]

    for call in calls:
        with pytest.raises(UnsupportedError, match="network connection"):
            call()

    for function in (kafkalite.check, kafkalite.vacuum):
        with pytest.raises(ConfigError, match="kafka://"):
            function(store.location)

    assert not copy.exists()
