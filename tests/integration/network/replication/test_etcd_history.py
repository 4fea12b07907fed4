"""An external etcd is compacted if it has only our keys. Otherwise the hosts warn before it is full."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kafkalite.network.replication import etcd as etcd_module
from kafkalite.network.replication import etcd_history, node
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError
from kafkalite.network.replication.etcd_history import USED_BYTES, compact_or_warn
from kafkalite.network.replication.record import FLOOR, RECORD, LeadershipRecord
from tests.integration.network.replication.kit import (
    Hosts,
    enable_authentication,
    encoded,
    needs_etcd,
    running_etcd,
    wait_for_etcd,
)
from tests.kit.manual_clock import until

pytestmark = [needs_etcd, pytest.mark.full]

QUOTA_BYTES = 1_000_000
FILLER = "x" * 10_000
OPTION = "--auto-compaction-retention"


@pytest.fixture
def etcd(tmp_path: Path) -> Iterator[str]:
    with running_etcd(tmp_path, f"--quota-backend-bytes={QUOTA_BYTES}") as url:
        yield url


@pytest.fixture
def shop(etcd: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Etcd]:
    """The client of a store that has written the revisions 2 and 3."""
    monkeypatch.setattr(etcd_module, "TIMEOUT", 60.0)
    with closing(Etcd([f"{etcd}/shop"])) as client:
        wait_for_etcd(client)
        client.put(FLOOR, [1, 1])
        client.put(FLOOR, [2, 2])
        yield client


def is_compacted(client: Etcd) -> bool:
    """Return whether etcd has discarded its first write."""
    try:
        client.call("kv/range", {"key": encoded("shop/published"), "revision": 2})
    except EtcdUnavailableError as error:
        return "has been compacted" in str(error)
    return False


def fill(client: Etcd, share: float) -> None:
    while client.metrics()[USED_BYTES] < share * QUOTA_BYTES:
        client.put(FLOOR, FILLER)


def test_an_etcd_with_only_our_keys_takes_many_times_its_quota(shop: Etcd, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(30):
        for _ in range(10):
            shop.put(FLOOR, FILLER)
        compact_or_warn(shop)
    compact_or_warn(shop)  # as another host does

    assert shop.get(FLOOR)[0].value == FILLER
    assert not caplog.messages


def test_the_keys_of_another_replicated_store_are_ours_too(etcd: str, shop: Etcd) -> None:
    with closing(Etcd([f"{etcd}/stores/billing"])) as billing:
        billing.put(RECORD, LeadershipRecord(1, "a:1", ["a:1"], "term", "store").to_write())
        billing.put(FLOOR, [1, 1])

    compact_or_warn(shop)

    assert is_compacted(shop)


@pytest.mark.parametrize("key", ["/registry/pods/web", "shopping", "music/record", "blog/published"])
def test_a_shared_etcd_keeps_its_history_and_is_reported_when_half_full(
    shop: Etcd, caplog: pytest.LogCaptureFixture, key: str
) -> None:
    shop.call("kv/put", {"key": encoded(key), "value": encoded('{"title": "Blue"}')})

    compact_or_warn(shop)
    assert not caplog.messages

    fill(shop, 0.55)
    compact_or_warn(shop)
    assert OPTION in caplog.text
    assert not is_compacted(shop)


def test_a_user_who_may_not_list_the_keys_gets_the_warning(
    etcd: str, shop: Etcd, caplog: pytest.LogCaptureFixture
) -> None:
    enable_authentication(shop)

    with closing(Etcd([f"{etcd}/shop"], user=("host", "host"))) as limited:
        fill(limited, 0.55)
        compact_or_warn(limited)

        assert OPTION in caplog.text
        assert not is_compacted(limited)


def test_a_full_etcd_is_reported_with_the_remedy(shop: Etcd) -> None:
    with pytest.raises(EtcdUnavailableError, match=f"alarm disarm.*{OPTION}"):
        fill(shop, 10)


def test_a_host_says_why_it_cannot_take_over(
    shop: Etcd, hosts: Hosts, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(node, "TAKEOVER_TIMEOUT", 0.1)
    with pytest.raises(EtcdUnavailableError):
        fill(shop, 10)

    hosts.start("abc")

    until(lambda: any("take over" in line and "alarm disarm" in line for line in caplog.messages))


def test_running_hosts_compact_their_etcd(etcd: str, hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(etcd_history, "CHECK_SECONDS", 0.2)

    hosts.start("abc")

    with closing(Etcd([etcd])) as client:
        until(lambda: is_compacted(client))
    until(lambda: not hosts.problems())
