"""A mirror moves only the groups whose offsets in the target are its own work. Each run here is a restart."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, TopicPartition
from kafkalite.api.admin import Admin
from kafkalite.mirror import Mirror
from tests.conftest import OpenStore
from tests.unit.mirror.kit import add, offsets

PARTITION = TopicPartition("t", 0)


class Killed(BaseException):
    """Ends a mirror, without any further write."""


class Alerts:
    """The group `alerts`, of either kind."""

    def __init__(self, *, is_share: bool) -> None:
        self.is_share = is_share
        self.method = "alter_share_group_offsets" if is_share else "alter_offsets"

    def read(self, store: Store) -> list[int]:
        join: Callable[..., Any] = store.share_group if self.is_share else store.consumer_group
        with join("alerts", store.topic("t")) as group:
            return sorted(int(record.value) for record in group.records(until="end"))

    def seek(self, store: Store, offset: int) -> None:
        getattr(store.admin, self.method)("alerts", {PARTITION: offset})


@pytest.fixture(params=["consumer", "share"])
def alerts(request: pytest.FixtureRequest) -> Alerts:
    return Alerts(is_share=request.param == "share")


@pytest.fixture
def gateway(open_store: OpenStore, tmp_path: Path) -> Store:
    store = open_store(tmp_path / "gateway.klite", durability="none")
    store.topic("t")
    return store


@pytest.fixture
def center(open_store: OpenStore, tmp_path: Path) -> Store:
    return open_store(tmp_path / "center.klite", durability="none")


def run(source: Store, target: Store) -> list[str]:
    mirror = Mirror(source.path, target.path)
    mirror.run(until="end")
    return mirror.not_copied


@pytest.mark.parametrize("has_gateway_read", [False, True])
def test_a_group_that_the_target_uses_misses_nothing(
    gateway: Store, center: Store, alerts: Alerts, has_gateway_read: bool
) -> None:
    add(gateway, range(5))
    run(gateway, center)
    seen = alerts.read(center)
    if has_gateway_read:  # Equal offsets do not make the group the mirror's.
        alerts.read(gateway)
        assert run(gateway, center) == []
    add(gateway, range(5, 15))
    alerts.read(gateway)

    (description,) = run(gateway, center)

    assert "'alerts': the target has its own group" in description
    assert seen + alerts.read(center) == list(range(15))


def test_a_group_that_has_only_joined_in_the_target_is_not_moved(gateway: Store, center: Store) -> None:
    alerts = Alerts(is_share=False)
    run(gateway, center)
    alerts.read(center)
    add(gateway, range(5))
    alerts.read(gateway)

    run(gateway, center)

    assert alerts.read(center) == list(range(5))


def test_a_group_with_offsets_in_another_topic_is_not_moved(gateway: Store, center: Store) -> None:
    center.topic("local").append(b"")
    center.admin.alter_offsets("alerts", {TopicPartition("local", 0): 1})
    add(gateway, range(5))
    gateway.admin.alter_offsets("alerts", {PARTITION: 5})

    run(gateway, center)

    assert Alerts(is_share=False).read(center) == list(range(5))


def test_a_mirrored_group_follows_in_both_directions(gateway: Store, center: Store, alerts: Alerts) -> None:
    for end, offset in [(0, 0), (10, 5), (10, 8), (10, 2)]:
        add(gateway, range(gateway.topic("t").end_offsets()[0], end))
        alerts.seek(gateway, offset)
        run(gateway, center)

        assert run(gateway, center) == []
        assert offsets(center, "alerts") == {0: offset}


@pytest.mark.real_time
def test_a_mirrored_group_follows_through_a_server(gateway: Store, center: Store, alerts: Alerts) -> None:
    with kafkalite.serve(center, port=0) as server:
        for first in (0, 5):
            add(gateway, range(first, first + 5))
            alerts.read(gateway)
            Mirror(gateway.path, f"kafka://{server.bootstrap}").run(until="end")

    assert alerts.read(center) == []


def test_a_group_that_was_moved_in_the_target_stays_until_it_is_deleted(
    gateway: Store, center: Store, alerts: Alerts
) -> None:
    add(gateway, range(10))
    for offset in (3, 5):
        alerts.seek(gateway, offset)
        run(gateway, center)
    alerts.seek(center, 3)  # The mirror itself has given it this offset before.
    alerts.seek(gateway, 8)

    run(gateway, center)
    assert offsets(center, "alerts") == {0: 3}

    center.admin.delete_group("alerts")
    assert run(gateway, center) == []
    assert offsets(center, "alerts") == {0: 8}


@pytest.mark.parametrize("has_moved", [False, True])
def test_a_group_still_follows_after_a_kill_during_its_move(
    gateway: Store, center: Store, alerts: Alerts, has_moved: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    alter = getattr(Admin, alerts.method)

    def kill(*arguments: object) -> None:
        if has_moved:
            alter(*arguments)
        raise Killed

    add(gateway, range(10))
    alerts.seek(gateway, 3)
    run(gateway, center)
    alerts.seek(gateway, 5)
    with monkeypatch.context() as patch:
        patch.setattr(Admin, alerts.method, kill)
        with pytest.raises(Killed):
            run(gateway, center)
    alerts.seek(gateway, 8)

    assert run(gateway, center) == []
    assert offsets(center, "alerts") == {0: 8}
