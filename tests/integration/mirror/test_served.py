"""Mirrors and readers over kafka://, whose source is replaced; unusual records into and out of a served store."""

import shutil
import socket
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import OffsetConflictError
from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append
from kafkalite.errors import (
    CorruptRecordError,
    KafkaTimeoutError,
    OffsetOutOfRangeError,
    TopicSettingsError,
    UnknownTopicError,
)
from kafkalite.formats.records import envelope, kafka_v2
from kafkalite.mirror import Mirror, Status, mirror
from tests.conftest import OpenStore
from tests.kit import do_nothing
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.unit.mirror.kit import OpenTransaction, add, add_unusual_records, rows


class Served:
    """A served store with 30 records, and a backup that has 20 of them.

    It was restored from that backup before. So the next restore has the same leader epoch, and clients see no change.
    """

    def __init__(self, folder: Path) -> None:
        self.store = kafkalite.connect(folder / "source.klite")
        add(self.store, range(20))
        self._backup = self.store.backup(folder / "backup.klite").path
        self.store.close()
        self.store = kafkalite.connect(shutil.copyfile(self._backup, self.store.path))
        add(self.store, range(20, 30))
        self.server = kafkalite.serve(self.store, port=reserve_port())
        self.url = f"kafka://{self.server.bootstrap}"

    def close(self) -> None:
        self.server.close()
        self.store.close()

    def restart(self, meanwhile: Callable[[], object] = do_nothing) -> None:
        port = self.server.port
        self.close()
        meanwhile()
        self.store = kafkalite.connect(self.store.path)
        add(self.store, range(100, 200))
        self.server = kafkalite.serve(self.store, port=port)

    def restore(self) -> None:
        self.restart(lambda: shutil.move(self._backup, self.store.path))

    def repartition(self) -> None:
        self.restart(lambda: kafkalite.repartition(self.store.path, "t", 2))

    def create_again(self) -> None:
        self.store.delete_topic("t")
        add(self.store, range(100, 200))


@pytest.fixture
def served(tmp_path: Path) -> Iterator[Served]:
    served_store = Served(tmp_path)
    yield served_store
    served_store.close()


@pytest.mark.parametrize("event", ["restore", "repartition", "create_again"])
def test_a_running_and_a_restarted_mirror_stop(
    served: Served, event: str, open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror, "RETRY_SECONDS", 0.1)
    monkeypatch.setattr(mirror, "TOPIC_SECONDS", 1.0)
    copy = open_store(tmp_path / "copy.klite")
    statuses = list[Status]()
    running = Mirror(served.url, copy.path, progress=statuses.append)
    with ThreadPoolExecutor() as threads:
        outcome = threads.submit(running.run)
        try:
            until(lambda: (30, 0) in statuses)
            getattr(served, event)()
            assert isinstance(outcome.exception(60), OffsetConflictError)
        finally:
            running.stop()
    with pytest.raises(OffsetConflictError):
        Mirror(served.url, copy.path).run(until="end")
    assert [int(record.value or b"") for record in copy.topic("t").read()] == list(range(30))


@pytest.mark.parametrize("event", ["restart", "restore", "repartition", "create_again"])
def test_a_reader_continues_only_in_the_same_log(served: Served, event: str) -> None:
    with kafkalite.connect(served.url) as remote:
        records = remote.topic("t").read(0, until=None)
        assert [next(records).offset for _ in range(30)] == list(range(30))
        getattr(served, event)()
        if event == "restart":
            assert [int(next(records).value or b"") for _ in range(100)] == list(range(100, 200))
        else:
            with pytest.raises((OffsetOutOfRangeError, UnknownTopicError)):
                next(records)


@pytest.mark.gate
def test_a_reader_continues_after_its_last_record_was_deleted(served: Served) -> None:
    served.store.topic("t").alter(key_index=True)
    served.store.topic("t").append(b"30", key=b"deleted")
    with kafkalite.connect(served.url) as remote:
        records = remote.topic("t").read(0, until=None)
        assert [next(records).offset for _ in range(31)] == list(range(31))
        assert served.store.topic("t").delete_key(b"deleted") == 1
        served.restart()
        assert [int(next(records).value or b"") for _ in range(100)] == list(range(100, 200))


def test_a_member_reads_a_topic_that_was_created_again_from_its_beginning(served: Served) -> None:
    with kafkalite.connect(served.url) as remote, remote.consumer_group("g", "t") as group:
        assert len(list(group.records(until=None, max_records=30))) == 30
        served.create_again()
        records = group.records(until=None, max_records=100, timeout=30)
        assert [int(record.value or b"") for record in records] == list(range(100, 200))


def test_unusual_records_are_copied_into_and_out_of_a_served_store(open_store: OpenStore, tmp_path: Path) -> None:
    shop, hub, copy = (open_store(tmp_path / name) for name in ("shop", "hub", "copy"))
    add_unusual_records(shop)
    shop.topic("large", max_message_bytes=3 << 20).append(b"text " * 400_000)
    shop.topic("large").alter(max_message_bytes=1 << 20)
    for name in ("t", "small"):  # the target's own limits are small too
        hub.topic(name, max_message_bytes=1000)
    with kafkalite.serve(hub, port=0) as server:
        url = f"kafka://{server.bootstrap}"
        with pytest.raises(TopicSettingsError, match=r"needs max_message_bytes=.*--sync-settings"):
            Mirror(shop.path, url, ["t"]).run(until="end")
        assert hub.topic("t").settings["max_message_bytes"] == 1000
        assert Mirror(shop.path, url, ["large"]).run(until="end").lag == 0  # it creates this one
        assert Mirror(shop.path, url, sync_settings=True).run(until="end").lag == 0
        assert hub.topic("t").settings["cleanup_policy"] == "compact"
    OpenTransaction(hub, "large")
    with kafkalite.serve(hub, port=0) as server:
        assert Mirror(f"kafka://{server.bootstrap}", copy.path).run(until="end").lag == 1
    assert rows(shop) == rows(hub) == rows(copy)


def test_the_timestamp_0_is_sent_as_1(open_store: OpenStore, served: Served, tmp_path: Path) -> None:
    shop = open_store(tmp_path / "shop")
    shop.topic("early").append_many([b"1", b"2"], timestamps_ms=[0, 2**63 - 1])
    Mirror(shop.path, served.url).run(until="end")
    assert [record.timestamp_ms for record in served.store.topic("early").read()] == [1, 2**61]


def test_records_are_not_batched_beyond_a_small_max_message_bytes(served: Served) -> None:
    values: Any = [bytes([number]) * 200 for number in range(100)]
    with kafkalite.connect(served.url) as remote:
        topic = remote.topic("small", max_message_bytes=1000)
        topic.append_many(values)
        with remote.producer(linger_ms=1000) as producer:
            producer.send_many(topic, values).result()
    assert [record.value for record in served.store.topic("small").read()] == values * 2


def test_a_header_name_that_is_not_utf_8_is_a_clear_error(served: Served) -> None:
    """A served store refuses such a record, and Apache Kafka may have it."""
    payload = kafka_v2.pack([b"v"], headers=[(("name", b"1"),)]).replace(b"name", b"\xffame")
    state = served.store.topic("odd")._state
    batch = envelope.seal(payload, 1, 5, 5, 0, None, magic=envelope.MAGIC_V2)
    engine_of(served.store).append([Append(state.log_ids[0], batch, state)])
    with kafkalite.connect(served.url) as remote, pytest.raises(CorruptRecordError, match="not UTF-8"):
        list(remote.topic("odd").read())


@pytest.mark.parametrize("is_source_served", [False, True])
def test_a_copy_has_the_same_settings_with_and_without_a_server(
    is_source_served: bool, open_store: OpenStore, tmp_path: Path
) -> None:
    source, copy, local_copy = (open_store(tmp_path / f"{name}.klite") for name in ("source", "copy", "local"))
    chats = source.topic("chats", partitions=2, key_index=True, cleanup_policy="compact", delete_retention_ms=5)
    chats.append_many([b"hello", b"bye"], keys=[b"a", b"a"])

    Mirror(source.path, local_copy.path).run(until="end")
    with kafkalite.serve(source if is_source_served else copy, port=0) as server:
        url = f"kafka://{server.bootstrap}"
        mirroring = Mirror(url, copy.path) if is_source_served else Mirror(source.path, url)
        mirroring.run(until="end")

    assert copy.topic("chats").settings == local_copy.topic("chats").settings
    assert [record.value for record in copy.topic("chats").items()] == [b"bye"]


@pytest.mark.full
def test_connecting_to_a_server_that_is_down_backs_off() -> None:
    connection_count = 0
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor() as threads:
        listener.settimeout(0.05)
        url = f"kafka://127.0.0.1:{listener.getsockname()[1]}"
        connecting = threads.submit(kafkalite.connect, url, config={"socket.connection.setup.timeout.ms": 4000})
        while not connecting.done():
            with suppress(TimeoutError):
                listener.accept()[0].close()
                connection_count += 1

    assert isinstance(connecting.exception(), KafkaTimeoutError)
    assert connection_count < 40  # Without a backoff, librdkafka connects 20 times a second.
