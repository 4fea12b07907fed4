"""Gateways that forward to a central store: its settings, renamed topics, and several sources in one topic."""

import re
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl, OffsetConflictError, Store, TopicPartition, serve
from kafkalite.errors import ConfigError, TopicSettingsError
from kafkalite.mirror import Mirror, Status, mirror, progress
from tests.conftest import OpenStore
from tests.unit.mirror.kit import OpenTransaction, offsets

YEAR_MS = 365 * 86_400_000
Gateway = Callable[..., Store]


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("RETRY_SECONDS", "POLL_SECONDS", "IDLE_FACTOR", "TOPIC_SECONDS", "GROUP_SECONDS"):
        monkeypatch.setattr(mirror, name, 0)


@pytest.fixture
def center(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "center.klite", durability="none")


@pytest.fixture
def gateway(open_store: OpenStore, tmp_path: Path) -> Gateway:
    def create(site: str, image: Store | None = None, **settings: Any) -> Store:
        path = tmp_path / site / "gateway.klite"
        path.parent.mkdir()
        if image is not None:
            shutil.copyfile(image.path, path)
        store = open_store(path, durability="none")
        store.topic("t", **settings)
        return store

    return create


def add(store: Store, count: int = 3, topic: str = "t") -> None:
    """Append records such as `a 0 7`, for the site, the partition and the offset."""
    for number, end in store.topic(topic).end_offsets().items():
        values = [f"{store.path.parent.name} {number} {offset}" for offset in range(end, end + count)]
        store.topic(topic, value=str).append_many(values, keys=[value.encode() for value in values], partition=number)


def assert_has_all(center: Store, *gateways: Store, copy: str = "t") -> None:
    """The center has each record once, and each partition of a source in one partition and in order."""
    by_source: dict[tuple[str, int], list[tuple[int, int]]] = {}
    for record in center.topic(copy, value=str).read():
        site, number, offset = record.value.split()
        by_source.setdefault((site, int(number)), []).append((record.partition, int(offset)))

    expected = {}
    for store in gateways:
        for source_partition, end in store.topic("t").end_offsets().items():
            source = (store.path.parent.name, source_partition)
            target_partition = by_source[source][0][0]
            expected[source] = [(target_partition, source_offset) for source_offset in range(end)]
    assert by_source == expected


def run(source: Store, target: Store, **options: Any) -> int:
    return Mirror(source.path, target.path, **options).run(until="end").records


def run_with(source: Store, target: Store, event: Callable[[], object], **options: Any) -> None:
    """Run a mirror, with an event after it has caught up, and for a few more polls."""
    statuses: list[Status] = []

    def on_progress(status: Status) -> None:
        statuses.append(status)
        if len(statuses) == 3:
            event()
        elif len(statuses) == 8:
            running.stop()

    running = Mirror(source.path, target.path, progress=on_progress, **options)
    running.run()


def test_settings_are_set_at_creation_and_later_only_on_request(
    gateway: Gateway, center: Store, caplog: pytest.LogCaptureFixture
) -> None:
    a = gateway("a", partitions=2, retention_bytes=10**7)
    add(a)
    run(a, center)
    assert re.search(r"created topic 't' .*partitions=2, retention_bytes=10000000", caplog.text)
    copy = center.topic("t", partitions=2, retention_bytes=10**7)
    copy.alter(retention_bytes=-1, retention_ms=YEAR_MS)
    before = dict(copy.settings)
    run_with(a, center, lambda: (a.topic("t").alter(retention_ms=10**9, partitions=3), add(a)))
    run(a, center)
    assert copy.settings == before
    assert copy.partition_count == 2
    run(a, center, sync_settings=True)
    assert copy.settings == a.topic("t").settings
    assert copy.partition_count == 3
    assert re.search(r"changed topic 't'.*: retention_ms=1000000000, retention_bytes=10000000", caplog.text)
    add(a)
    run(a, center)
    assert [len(list(copy.read(number))) for number in range(3)] == [15, 9, 0]  # a partition keeps its place


@pytest.mark.parametrize("counts", [(1, 1), (1, 3), (3, 2)])
def test_sources_with_the_same_names_share_a_topic(gateway: Gateway, center: Store, counts: tuple[int, int]) -> None:
    a = gateway("a", partitions=counts[0])
    b = gateway("b", partitions=counts[1], retention_ms=10**9)
    add(a)
    run_with(a, center, lambda: (add(b), run(b, center), add(a)))  # neither fences the other
    for store in (b, a, b):
        add(store)
        run(store, center)
    assert_has_all(center, a, b)
    assert center.topic("t").partition_count == counts[0]
    assert center.topic("t").settings["retention_ms"] == -1


@pytest.mark.parametrize("step", ["create", "read"])
def test_another_mirror_starts_at_the_same_moment(
    gateway: Gateway, center: Store, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    a = gateway("a", partitions=3)
    b = gateway("b", partitions=2, retention_ms=10**9)
    owner, name = (mirror.MirroredTopic, "_source_settings") if step == "create" else (mirror, "read_after_barrier")
    real = getattr(owner, name)

    def call(*arguments: Any) -> Any:
        monkeypatch.setattr(owner, name, real)
        result = real(*arguments)
        run(b, center)
        return result

    monkeypatch.setattr(owner, name, call)
    add(a)
    add(b)
    a.admin.alter_offsets("g", {TopicPartition("t", 0): 3})
    run(a, center)
    assert_has_all(center, a, b)
    assert center.admin.groups() == []


def test_clones_need_names(gateway: Gateway, center: Store) -> None:
    image = gateway("image")
    image.close()
    a, b, c = (gateway(site, image) for site in "abc")
    for store in (a, b, c):
        add(store)

    def start_the_others() -> None:
        with pytest.raises(OffsetConflictError, match=r"clone.*--name"):
            run(b, center)
        run(b, center, name="b")
        run(c, center, name="c")
        add(a)

    run_with(a, center, start_the_others)  # it is not fenced
    add(b)
    assert run(b, center, name="b") == 3
    assert_has_all(center, a, b, c)


@pytest.mark.parametrize("names", [("", "x"), ("x", ""), ("x", "y")])
def test_a_new_name_does_not_copy_records_again(gateway: Gateway, center: Store, names: tuple[str, str]) -> None:
    a = gateway("a")
    run(a, center, name=names[1])  # nothing is copied under this name
    add(a)
    run(a, center, name=names[0])
    add(a)
    for name in (names[1], "new"):
        with pytest.raises(TopicSettingsError, match=f"already copied .* name='{names[0]}'"):
            run(a, center, name=name)
    run(a, center, name=names[0])
    assert_has_all(center, a)


def test_each_name_of_a_copy_has_its_own_progress(
    gateway: Gateway, center: Store, caplog: pytest.LogCaptureFixture
) -> None:
    a = gateway("a")
    for copy, options in [("x.t", {"prefix": "x."}), ("u", {"prefix": "x.", "rename": {"t": "u"}}), ("t", {})] * 2:
        add(a)
        a.admin.alter_offsets("g", {TopicPartition("t", 0): 2})
        run(a, center, **options)
        assert_has_all(center, a, copy=copy)
    assert re.search(r"topic 't'.*'x\.t' before.*'u'", caplog.text)
    (group,) = center.admin.groups()
    assert {partition.topic: partition.committed for partition in group.partitions} == {"x.t": 2, "u": 2, "t": 2}


def test_two_topics_of_one_source_are_merged(gateway: Gateway, center: Store) -> None:
    a = gateway("a")
    for _ in range(2):
        add(a, 2)
        add(a, 5, "u")
        a.admin.alter_offsets("g", {TopicPartition("u", 0): 5})
        assert run(a, center, rename={"u": "t"}) == 7
    assert len(list(center.topic("t").read())) == 14
    assert center.admin.groups() == []


@pytest.mark.parametrize("is_hidden", [False, True])
def test_a_group_does_not_skip_the_records_of_a_source_that_joins(
    gateway: Gateway, center: Store, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, is_hidden: bool
) -> None:
    def join() -> None:
        if is_hidden:
            OpenTransaction(center, progress.TOPIC, progress.BARRIER)
            monkeypatch.setattr(mirror, "GROUP_SECONDS", -1)
            center.topic("t").append(b"of a source whose progress is hidden")
        else:
            run(b, center)
        add(a)
        a.admin.alter_offsets("g", {TopicPartition("t", 0): 6})

    a = gateway("a")
    b = gateway("b")
    add(a)
    add(b)
    a.admin.alter_offsets("g", {TopicPartition("t", 0): 2})
    run_with(a, center, join)
    assert offsets(center, "g") == {0: 2}
    assert "not copied: group offsets" in caplog.text


def test_a_compacted_copy_has_one_source(gateway: Gateway, center: Store) -> None:
    a = gateway("a", cleanup_policy="compact")
    b = gateway("b")
    for store in (a, b):
        add(store)
    run(a, center)
    with pytest.raises(TopicSettingsError, match="is compacted"):
        run(b, center)
    a.admin.alter_offsets("g", {TopicPartition("t", 0): 2})
    run(a, center)
    assert offsets(center, "g")  # the refused source does not count
    assert_has_all(center, a)
    a.topic("t").alter(partitions=2, key_partitioning="any")
    with pytest.raises(TopicSettingsError, match="is compacted"):
        run(a, center)


def test_a_shared_copy_does_not_follow_the_settings_of_one_source(gateway: Gateway, center: Store) -> None:
    a = gateway("a")
    b = gateway("b")
    with pytest.raises(TopicSettingsError, match="omit sync_settings"):
        run_with(a, center, lambda: (run(b, center), a.topic("t").alter(retention_ms=1)), sync_settings=True)
    assert center.topic("t").settings["retention_ms"] == -1


@pytest.mark.parametrize("copied", [None, 0, 3])
def test_records_that_are_removed_during_an_outage_are_reported(
    gateway: Gateway, center: Store, caplog: pytest.LogCaptureFixture, copied: int | None
) -> None:
    a = gateway("a")
    if copied is not None:
        a.topic("t").append_many([b"x"] * copied)
        run(a, center)
    add(a, 10)
    a.topic("t").delete_records({0: 8})
    run(a, center)
    (message,) = caplog.messages
    assert message.startswith(f"topic 't', partition 0: offsets {copied or 0} to 7 were removed")


@pytest.mark.parametrize(
    "options",
    [
        {"name": "a/b"},
        {"prefix": "a b"},
        {"rename": {"t": ""}},
        {"rename": {"t": "u"}, "exclude": ["t"]},
        {"rename": {"t": progress.TOPIC}},
    ],
)
def test_invalid_names_are_refused(gateway: Gateway, center: Store, options: dict[str, Any]) -> None:
    with pytest.raises(ConfigError):
        run(gateway("a"), center, **options)
    assert set(center.topics()) <= {progress.TOPIC}


def test_a_prefix_does_not_hide_a_loop(gateway: Gateway, center: Store) -> None:
    a = gateway("a")
    run(a, center, prefix="a.")
    with pytest.raises(kafkalite.KafkaliteError, match="in a loop"):
        run(center, a, prefix="center.")


def test_a_named_mirror_copies_no_group_offsets(gateway: Gateway, center: Store) -> None:
    a = gateway("a")
    add(a)
    a.admin.alter_offsets("g", {TopicPartition("t", 0): 2})
    assert run(a, center, name="a") == 3
    assert center.admin.groups() == []


def test_a_gateway_needs_only_the_documented_permissions(gateway: Gateway, center: Store) -> None:
    a = gateway("a")
    add(a)
    center.topic("t")
    operations: Any = ("READ", "WRITE", "DESCRIBE_CONFIGS")
    center.admin.add_acls(
        *(Acl("User:*", operation, "TOPIC", topic) for operation in operations for topic in ("t", progress.TOPIC)),
        Acl("User:*", "CREATE", "TOPIC", progress.TOPIC),
        Acl("User:*", "WRITE", "TRANSACTIONAL_ID", "kafkalite-mirror-", "PREFIXED"),
    )
    with serve(center, port=0) as server:
        Mirror(a.path, f"kafka://{server.bootstrap}", name="a").run(until="end")
    assert_has_all(center, a)


def test_the_loss_of_each_partition_is_reported(
    gateway: Gateway, center: Store, caplog: pytest.LogCaptureFixture
) -> None:
    a = gateway("a", partitions=15)
    add(a)
    a.topic("t").delete_records(dict.fromkeys(range(15), 2))
    run(a, center)
    assert sum(record.levelname == "WARNING" and "were removed" in record.message for record in caplog.records) == 15
