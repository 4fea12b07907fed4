"""The settings of topics, groups and brokers: the same responses as Apache Kafka's, and their effects."""

import json
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, InvalidTimestampError, TopicSettingsError
from kafkalite.formats.records import compression, envelope
from kafkalite.network.server.logs.partition_log import FetchedPartition, FetchRange, PartitionLogs
from kafkalite.network.server.server import Server, serve
from kafkalite.system import clock
from tests.kit.settings_script import BROKER, DELETE, GROUP, HOUR, PARTS, RECORDED, SET, TOPIC, Script
from tests.kit.wire_client import WireClient

KAFKA = json.loads(RECORDED.read_text())
OTHER_DEFAULTS = {
    "topic retention.ms": "-1",
    "topic max.message.bytes": "1048576",
    "topic min.insync.replicas": "1",  # the same value, but Kafka's controller has set it for the cluster
    "group share.auto.offset.reset": "earliest",
    "group share.isolation.level": "read_committed",
}


@pytest.fixture
def script(client: WireClient) -> Script:
    return Script(client)


@pytest.fixture
def script_of() -> Iterator[Callable[[Server], Script]]:
    clients: list[WireClient] = []

    def connect(server: Server) -> Script:
        clients.append(WireClient(server.host, server.port))
        return Script(clients[-1])

    yield connect
    for connection in clients:
        connection.socket.close()


@pytest.mark.parametrize("part", PARTS)
def test_the_responses_are_those_of_apache_kafka(script: Script, part: str) -> None:
    ours = json.loads(json.dumps(dict(getattr(script, part)())))
    kafka = {label: outcome for name, label, outcome in KAFKA if name == part}
    if part == "defaults":
        assert {label: ours.pop(label)[0] for label in OTHER_DEFAULTS} == OTHER_DEFAULTS
        kafka = {label: outcome for label, outcome in kafka.items() if label not in OTHER_DEFAULTS}
    elif part == "broker_types":  # only the settings that are true of a store are described
        assert ours.keys() - kafka.keys() == {"super.users"}
        kafka = {label: kafka.get(label, 2) for label in ours}
    elif part == "changes":  # the default is among the synonyms
        default = '["share.auto.offset.reset", "{}", 5]'.format
        kafka = json.loads(json.dumps(kafka).replace(default("latest"), default("earliest")))
    elif part == "effects":  # Kafka 4 lowers the minimum to the replication factor, and so breaks its promise
        assert kafka.pop("min.insync.replicas") == [0, 0]
        assert ours.pop("min.insync.replicas") == [19, 0]
    assert {label: outcome for label, outcome in ours.items() if outcome != kafka[label]} == {}
    assert ours.keys() == kafka.keys()


def test_settings_survive_a_restart_and_a_backup(tmp_path: Path, script_of: Callable[[Server], Script]) -> None:
    settings = {"cleanup.policy": "delete,compact", "compression.type": "uncompressed", "retention.ms": "-1"}
    with kafkalite.connect(tmp_path / "a", durability="none") as store, serve(store, port=0) as server:
        script = script_of(server)
        name = script.topic(*settings.items())
        assert script.alter(GROUP, "g" * 1000, ("share.delivery.count.limit", SET, "3")) == 0
        store.topic(name, cleanup_policy="compact,delete", compression_type="none").alter(config={"segment.ms": 5})
        store.backup(tmp_path / "backup")
    for path in ("a", "backup"):
        with serve(tmp_path / path, port=0) as server:
            script = script_of(server)
            assert {key: override[0] for key, override in script.overrides(TOPIC, name).items()} == settings | {
                "segment.ms": "5"
            }
            assert script.overrides(GROUP, "g" * 1000)["share.delivery.count.limit"][0] == "3"


def test_the_python_api_obeys_timestamp_limits_that_were_set(store: kafkalite.Store, script: Script) -> None:
    topic = store.topic("t")
    now = clock.now_ms()
    topic.append(b"no limit was set", timestamp_ms=now * 1000)
    topic.alter(message_timestamp_after_max_ms=HOUR, message_timestamp_before_max_ms=HOUR)
    for wrong, setting in ((now + 2 * HOUR, "after"), (now - 2 * HOUR, "before")):
        with pytest.raises(InvalidTimestampError, match=f"{wrong} differs.*{setting}_max_ms=3600000"):
            topic.append_many([b"a", b"b", b"c"], timestamps_ms=[now, wrong, now])
        with pytest.raises(InvalidTimestampError), store.transaction() as transaction:
            transaction.send(topic, b"a", timestamp_ms=wrong)
    topic.append(b"within the limits", timestamp_ms=now + HOUR // 2)
    assert script.alter(TOPIC, "t", ("message.timestamp.after.max.ms", DELETE, None)) == 0
    topic.append(b"the limit was deleted", timestamp_ms=now * 1000)
    assert len(list(topic.read())) == 3


def test_the_python_api_refuses_to_append_with_too_few_replicas(store: kafkalite.Store) -> None:
    topic = store.topic("t", min_insync_replicas=2)
    with pytest.raises(TopicSettingsError, match=r"min_insync_replicas=2, .* is 1"):
        topic.append(b"x")
    topic.alter(min_insync_replicas=1)
    assert topic.append(b"x").offset == 0


@pytest.mark.parametrize(
    ("settings", "expected"),
    [({}, [False] * 4), ({"flush_messages": 2}, [False, True, False, True]), ({"flush_ms": 0}, [True] * 4)],
)
def test_a_topic_can_require_flushes(tmp_path: Path, settings: dict[str, Any], expected: list[bool]) -> None:
    with kafkalite.connect(tmp_path / "s", durability="none") as store:
        topic = store.topic("t", **settings)
        flushed = []
        for _ in expected:
            topic.append(b"x")
            positions = engine_of(store).positions()
            flushed.append(positions.durable == positions.tail)
    assert flushed == expected


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_a_client_s_batches_are_stored_with_the_topic_s_codec(
    store: kafkalite.Store, script: Script, codec: Any
) -> None:
    topic = store.topic("t", compression_type=codec, compression_zstd_level=9)
    assert [script.produce("t", 0, 0, value=b"abc" * 99, codec=sent) for sent in (0, compression.ZSTD)] == [0, 0]
    topic.append(b"abc" * 99)
    engine = engine_of(store)
    [fetched] = PartitionLogs(engine).fetch([FetchRange(engine.topic("t"), 0, 0, 1 << 20, end=4)], 1 << 20)
    assert isinstance(fetched, FetchedPartition)
    assert [envelope.parse(fetched_batch).codec for fetched_batch in fetched.batches] == [compression.CODECS[codec]] * 2
    assert [record.value for record in topic.read()] == [b"abc" * 99] * 5


@pytest.mark.parametrize(
    ("policy", "expected"),
    [("earliest", [b"old", b"recent", b"new"]), ("by_duration:PT1H", [b"recent", b"new"]), ("latest", [b"new"])],
)
def test_a_share_group_starts_where_its_setting_says(
    store: kafkalite.Store, script: Script, policy: str, expected: list[bytes]
) -> None:
    topic = store.topic("t")
    empty = store.topic("empty")
    topic.append(b"old", timestamp_ms=clock.now_ms() - 2 * HOUR)
    topic.append(b"recent")
    assert script.alter(GROUP, "g", ("share.auto.offset.reset", SET, policy)) == 0
    with store.share_group("g", [topic, empty]):
        pass
    topic.append(b"new")
    empty.append(b"first", timestamp_ms=0)
    for source, values in ((topic, expected), (empty, [b"first"])):
        with store.share_group("g", source) as member:
            assert [record.value for record in member.poll(timeout=0)] == values


def test_a_local_share_member_obeys_the_group_s_limits(store: kafkalite.Store, script: Script) -> None:
    store.topic("t").append_many([b"x"] * 150)
    changes = ("share.delivery.count.limit", SET, "3"), ("share.partition.max.record.locks", SET, "100")
    assert script.alter(GROUP, "g", *changes) == 0
    with pytest.raises(ConfigError, match="pass max_delivery_count=3"), store.share_group("g", "t"):
        pass
    with store.share_group("g", "t", max_delivery_count=3) as member:
        assert len(member.poll(timeout=0, max_records=500)) == 100


def test_heartbeats_follow_the_group_s_settings(script: Script) -> None:
    topic = script.topic()
    assert script.alter(GROUP, "c", ("consumer.heartbeat.interval.ms", SET, "6000")) == 0
    assert script.alter(GROUP, "s", ("share.heartbeat.interval.ms", SET, "7000")) == 0
    join = {"member_id": "m", "member_epoch": 0, "subscribed_topic_names": [topic]}
    consumer = script.call(68, group_id="c", rebalance_timeout_ms=1000, topic_partitions=[], **join)
    assert consumer.heartbeat_interval_ms == 6000
    assert script.call(76, group_id="s", **join).heartbeat_interval_ms == 7000


def test_the_server_s_limits_can_be_set_and_are_described(
    store: kafkalite.Store, script_of: Callable[[Server], Script]
) -> None:
    limits = {
        "transaction.max.timeout.ms": "3600000",
        "group.min.session.timeout.ms": "10",
        "group.max.session.timeout.ms": "20000",
        "group.consumer.min.session.timeout.ms": "2000",
        "group.consumer.heartbeat.interval.ms": "1000",
    }

    with serve(store, port=0, config=limits) as server:
        script = script_of(server)
        node = str(script.call(60).brokers[0].broker_id)
        described = script.describe(BROKER, node)
        assert {name: described[name][:2] for name in limits} == {name: (value, 4) for name, value in limits.items()}
        assert [described[name][0] for name in ("message.max.bytes", "default.replication.factor")] == ["1048576", "1"]
        assert described["advertised.listeners"][0] == f"PLAINTEXT://{server.bootstrap}"

        timeouts = [script.call(22, transactional_id="t", transaction_timeout_ms=ms) for ms in (HOUR, HOUR + 1)]
        assert [response.error_code for response in timeouts] == [0, 50]

        join = {"member_id": "", "protocol_type": "x", "protocols": [{"name": "x", "metadata": b""}]}
        joins = [script.call(11, group_id="g", session_timeout_ms=ms, **join) for ms in (9, 10, 20_000, 20_001)]
        assert [response.error_code for response in joins] == [26, 79, 79, 26]

        codes = [script.alter(GROUP, "g", ("consumer.session.timeout.ms", SET, ms)) for ms in ("1999", "2000")]
        assert codes == [40, 0]

        broker_code = script.alter(BROKER, node, ("num.io.threads", SET, "4"))
        assert broker_code == 42

    with pytest.raises(ConfigError, match="unknown server setting"):
        serve(store, port=0, config={"num.io.threads": 4})
    with pytest.raises(ConfigError, match="group_min_session_timeout_ms=6000 is more than"):
        serve(store, port=0, group_max_session_timeout_ms=10)
