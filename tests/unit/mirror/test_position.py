"""A mirror with a name shows in its source as a group, for which records are kept."""

import os
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Acl, Store
from kafkalite.errors import KafkaTimeoutError, StoreFullError
from kafkalite.formats.position_groups import is_position_group
from kafkalite.mirror import Mirror, mirror
from tests.conftest import OpenStore
from tests.kit.manual_clock import ManualClock
from tests.unit.mirror.kit import add, offsets

GROUP = "kafkalite-mirror-berlin"


@pytest.fixture
def gateway(open_store: OpenStore, tmp_path: Path) -> Store:
    store = open_store(tmp_path / "gateway.klite", durability="none")
    store.topic("t", delete_finished=True)
    add(store, range(3))
    return store


@pytest.fixture
def center(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "center.klite", durability="none")


def upload(source: Store | Path | str, target: Store) -> int:
    location = source.path if isinstance(source, Store) else source
    return Mirror(location, target.path, name="berlin").run(until="end").records


def finish_locally(store: Store) -> None:
    with store.consumer_group("alerts", "t") as group:
        for _ in group.records(until="end"):
            pass


def start_after_cleaning(store: Store) -> int:
    store.compact()
    return store.topic("t").beginning_offsets()[0]


def test_records_are_kept_until_they_are_uploaded(
    gateway: Store, center: Store, caplog: pytest.LogCaptureFixture
) -> None:
    upload(gateway, center)
    add(gateway, range(3, 10))
    finish_locally(gateway)

    (group,) = gateway.admin.groups(GROUP)
    assert is_position_group(group.group_id)
    assert group.lag == 7
    assert start_after_cleaning(gateway) == 3

    assert upload(gateway, center) == 7
    assert start_after_cleaning(gateway) == 10
    assert upload(gateway, center) == 0
    assert caplog.messages == []


def test_a_tombstone_is_kept_until_it_is_uploaded(gateway: Store, center: Store) -> None:
    roles = gateway.topic("roles", cleanup_policy="compact", delete_retention_ms=0)
    roles.append(b"admin", key=b"mallory")
    upload(gateway, center)
    roles.append(None, key=b"mallory")
    gateway.compact()

    upload(gateway, center)
    gateway.compact()

    assert [record.value for record in center.topic("roles").read()] == [b"admin", None]
    assert list(roles.read()) == []


def test_records_are_kept_before_the_target_is_first_reached(
    gateway: Store, center: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def connect(location: Path, **options: Any) -> Store:
        if location == center.path:
            raise KafkaTimeoutError("no broker could be reached")
        return kafkalite.connect(location, **options)

    with monkeypatch.context() as patch:
        patch.setattr(mirror, "connect", connect)
        with pytest.raises(KafkaTimeoutError):
            upload(gateway, center)
    finish_locally(gateway)

    assert start_after_cleaning(gateway) == 0
    assert upload(gateway, center) == 3
    assert start_after_cleaning(gateway) == 3


def test_records_that_the_target_refuses_are_kept(
    gateway: Store, center: Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> int:
        raise StoreFullError("the target is full")

    monkeypatch.setattr(mirror.MirrorSession, "_commit", refuse)

    with pytest.raises(StoreFullError):
        upload(gateway, center)

    assert offsets(gateway, GROUP) == {0: 0}


def test_mirrors_with_one_name_to_two_targets_both_keep_records(
    gateway: Store, center: Store, open_store: OpenStore, tmp_path: Path
) -> None:
    standby = open_store(tmp_path / "standby.klite", durability="none")
    upload(gateway, center)
    upload(gateway, standby)
    add(gateway, range(3, 10))

    upload(gateway, standby)
    assert start_after_cleaning(gateway) == 3

    gateway.admin.delete_group(GROUP)  # The first target is retired.
    upload(gateway, standby)
    assert [group.group_id for group in gateway.admin.groups()] == [GROUP]
    assert start_after_cleaning(gateway) == 10


def test_the_group_is_not_mirrored(gateway: Store, center: Store, open_store: OpenStore, tmp_path: Path) -> None:
    other = open_store(tmp_path / "other.klite", durability="none")
    upload(gateway, center)

    Mirror(gateway.path, other.path).run(until="end")

    assert other.admin.groups() == []
    assert [group.group_id for group in gateway.admin.groups()] == [GROUP]


def test_the_group_does_not_expire(gateway: Store, center: Store, manual_clock: ManualClock) -> None:
    gateway.alter(offsets_retention_minutes=1)
    upload(gateway, center)
    manual_clock.jump(3600)

    gateway.compact()

    assert offsets(gateway, GROUP) == {0: 3}


def test_an_upload_frees_a_full_source(center: Store, open_store: OpenStore, tmp_path: Path) -> None:
    gateway = open_store(tmp_path / "small.klite", durability="none", max_store_bytes=8 << 20)
    topic = gateway.topic("t", delete_finished=[GROUP])
    for size in (50_000, 1000, 10):
        with pytest.raises(StoreFullError):  # noqa: PT012
            while True:
                topic.append(os.urandom(size))

    count = upload(gateway, center)

    assert topic.append(bytes(50_000)).offset == count


@pytest.mark.real_time
@pytest.mark.parametrize("may_commit", [True, False])
def test_a_server_as_the_source(
    gateway: Store, center: Store, may_commit: bool, caplog: pytest.LogCaptureFixture
) -> None:
    gateway.admin.add_acls(Acl("User:*", "READ", "TOPIC", "t"), Acl("User:*", "DESCRIBE_CONFIGS", "TOPIC", "t"))
    if may_commit:
        gateway.admin.add_acls(Acl("User:*", "READ", "GROUP", GROUP, "PREFIXED"))

    with kafkalite.serve(gateway, port=0) as server:
        assert upload(f"kafka://{server.bootstrap}", center) == 3

    assert start_after_cleaning(gateway) == (3 if may_commit else 0)
    assert ("cannot store its position" in caplog.text) != may_commit


def test_a_source_that_can_only_be_read_is_copied(
    gateway: Store, center: Store, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = gateway.path
    gateway.close()
    link = tmp_path / "link.klite"
    os.link(path, link)

    count = upload(path, center)
    link.unlink()

    assert count == 3
    assert "cannot store its position" in caplog.text
