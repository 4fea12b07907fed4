"""A connection to a cluster: addresses, authentication, and the calls that it rejects."""

import itertools
import pickle
from collections.abc import Callable
from concurrent.futures import Future
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import DEFAULT, patch

import confluent_kafka
import pytest
import trustme
from confluent_kafka import KafkaError, KafkaException

import kafkalite
from kafkalite import KafkaTimeoutError
from kafkalite.errors import (
    AuthenticationError,
    ClosedError,
    ConfigError,
    GroupNotFoundError,
    StorePermissionError,
    StoreSettingsError,
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.network.client.kafka.cluster import KafkaCluster
from tests.unit.network.client.kit import QUICK


@pytest.mark.parametrize("target", ["kafka://", "kafka://me:secret@host:9092", "kafka://host/topic", "kafka://a,,b"])
def test_an_address_is_hosts_only(target: str) -> None:
    with pytest.raises(ConfigError, match=r"not the address .*kafka://HOST:PORT") as raised:
        kafkalite.connect(target)
    assert "secret" not in str(raised.value)


def test_an_address_that_lost_a_slash_makes_no_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(ConfigError, match="write 'kafka://host:9092'"):
        kafkalite.connect(Path("kafka://host:9092"))


def test_offsets_are_asked_for_again_while_the_library_knows_no_leader(plain: kafkalite.Store) -> None:
    topic = plain.topic("t")
    admin = plain._backend.identity.admin
    failed: Future[None] = Future()
    failed.set_exception(KafkaException(KafkaError(KafkaError._NOENT)))
    with patch.object(admin, "list_offsets", wraps=admin.list_offsets, side_effect=[{0: failed}, DEFAULT, DEFAULT]):
        assert topic.end_offsets() == {0: 0}


def test_a_deletion_of_records_is_retried_when_the_leader_has_changed(plain: kafkalite.Store) -> None:
    topic = plain.topic("t")
    admin = plain._backend.identity.admin
    topic.append_many([b"old", b"new"])
    failed: Future[None] = Future()
    failed.set_exception(KafkaException(KafkaError(KafkaError.NOT_LEADER_FOR_PARTITION)))
    with patch.object(admin, "delete_records", wraps=admin.delete_records, side_effect=[{0: failed}, DEFAULT]):
        topic.delete_records({0: 1})
    assert [record.value for record in topic.read()] == [b"new"]


@pytest.mark.parametrize("method", ["create_topics", "create_partitions", "incremental_alter_configs", "delete_topics"])
def test_a_change_that_the_former_controller_refuses_is_sent_again(plain: kafkalite.Store, method: str) -> None:
    admin = plain._backend.identity.admin
    failed: Future[None] = Future()
    failed.set_exception(KafkaException(KafkaError(KafkaError.NOT_CONTROLLER)))
    with patch.object(admin, method, wraps=getattr(admin, method), side_effect=[{"t": failed}, DEFAULT]) as call:
        plain.topic("t").alter(partitions=2, retention_ms=1000)
        plain.delete_topic("t")
    assert call.call_count == 2
    assert "t" not in plain.topics()


def test_an_invalid_offset_from_the_library_is_never_a_bound(plain: kafkalite.Store) -> None:
    """A read would end at once, or a lookup by time would skip all records."""
    topic = plain.topic("t")
    admin = plain._backend.identity.admin
    topic.append(b"x")
    invalid: Future[object] = Future()
    invalid.set_result(SimpleNamespace(offset=confluent_kafka.OFFSET_INVALID))
    for start in ("earliest", timedelta(hours=1)):
        answers = itertools.cycle([{confluent_kafka.TopicPartition("t", 0): invalid}, DEFAULT])
        with patch.object(admin, "list_offsets", wraps=admin.list_offsets, side_effect=answers):
            assert [record.value for record in topic.read(start=start)] == [b"x"]


def test_settings_of_a_store_are_compared_on_a_server(server: kafkalite.Server) -> None:
    kafkalite.connect(f"kafka://{server.bootstrap}", durability="commit").close()
    with pytest.raises(StoreSettingsError, match="durability='none'"):
        kafkalite.connect(f"kafka://{server.bootstrap}", durability="none")


def test_settings_of_a_store_are_refused_on_a_cluster(plain_server: kafkalite.Server) -> None:
    with pytest.raises(UnsupportedError, match="store settings"):
        kafkalite.connect(f"kafka://{plain_server.bootstrap}", durability="commit")
    with pytest.raises(ConfigError, match=r"did you mean 'sasl_username'"):
        kafkalite.connect("kafka://host", config={"sasl.usernam": "me"})


def test_logins_over_tls(open_store: Callable[..., kafkalite.Store], tmp_path: Path) -> None:
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    certificate = authority.issue_cert("127.0.0.1")
    certificate.private_key_and_cert_chain_pem.write_to_path(tmp_path / "server.pem")

    served = open_store(":memory:")
    pem = str(tmp_path / "server.pem")
    served.admin.add_user("alice", "secret")
    login = {
        "security.protocol": "SASL_SSL",
        "sasl.username": "alice",
        "sasl.password": "secret",
        "ssl.ca.location": str(tmp_path / "ca.pem"),
    }

    with kafkalite.serve(served, port=0, tls_cert=pem, tls_key=pem) as running:
        address = f"kafka://{running.bootstrap}"
        with kafkalite.connect(address, config=login) as cluster:
            appended = cluster.topic("orders").append(b"1")
            assert appended.offset == 0

        with pytest.raises(AuthenticationError, match=f"{address} refuses the connection"):
            kafkalite.connect(address, config=login | {"sasl.password": "wrong"})
        with pytest.raises(AuthenticationError, match="certificate"):
            kafkalite.connect(address, config={"security.protocol": "SSL"})
        with pytest.raises(KafkaTimeoutError, match="requires TLS"):
            kafkalite.connect(address, config=QUICK)


def test_read_only_connection(server: kafkalite.Server, cluster: kafkalite.Store) -> None:
    cluster.topic("orders").append(b"1")
    with kafkalite.connect(f"kafka://{server.bootstrap}", read_only=True) as reader:
        assert [record.value for record in reader.topic("orders").read()] == [b"1"]
        with pytest.raises(StorePermissionError, match="read_only=True"):
            reader.topic("orders").append(b"2")


def test_recreated_topic_is_a_different_topic(served: kafkalite.Store, cluster: kafkalite.Store) -> None:
    """A mirror would continue at its offset, and leave out the records before that."""
    topic = cluster.topic("t")
    topic.append(b"old")
    served.delete_topic("t")
    served.topic("t").append(b"new")
    with pytest.raises(UnknownTopicError, match="created again"):
        topic.end_offsets()
    assert [record.value for record in cluster.topic("t").read()] == [b"new"]


def test_closed_connection_raises(cluster: kafkalite.Store) -> None:
    orders = cluster.topic("orders")
    orders.append(b"1")
    records = orders.read(until=None)
    next(records)
    cluster.close()
    for used in (cluster.topics, orders.end_offsets, lambda: next(records), lambda: orders.append(b"2")):
        with pytest.raises(ClosedError, match="is closed"):
            used()


def test_topics_are_pickled_with_their_connection(cluster: kafkalite.Store) -> None:
    orders = cluster.topic("orders", value=str)
    orders.append("1")
    again = pickle.loads(pickle.dumps(orders))
    assert [record.value for record in again.read()] == ["1"]
    again._store.close()


def test_deleting_a_group_succeeds_if_the_first_response_is_lost(
    served: kafkalite.Store, plain: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    served.topic("t").append(b"x")
    served.admin.alter_offsets("g", {kafkalite.TopicPartition("t", 0): 1})
    outcome = KafkaCluster.outcome
    lost = [KafkaTimeoutError("the response was lost")]

    def lose_the_first(self: KafkaCluster, answer: Future[object], what: str) -> object:
        result = outcome(self, answer, what)
        if lost and what.startswith("deleting"):
            raise lost.pop()
        return result

    monkeypatch.setattr(KafkaCluster, "outcome", lose_the_first)
    plain.admin.delete_group("g")
    assert lost == []
    assert served.admin.groups() == []
    with pytest.raises(GroupNotFoundError):
        plain.admin.delete_group("never-existed")


def test_a_refused_listing_of_acls_is_an_error(served: kafkalite.Store, cluster: kafkalite.Store) -> None:
    """librdkafka's own call returns an empty list."""
    served.admin.add_acls(kafkalite.Acl("User:ANONYMOUS", "READ", "TOPIC", "t"))

    with pytest.raises(kafkalite.errors.StorePermissionError):
        cluster.admin.acls()
