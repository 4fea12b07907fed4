"""Only death takes work away: a live member keeps its records, unless the user has set a time limit."""

from collections.abc import Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite import Store, Topic
from kafkalite.api.store import engine_of
from kafkalite.backend.protocols import Exchange
from kafkalite.console import diagnosis
from kafkalite.errors import FencedMemberError, InvalidRecordStateError
from kafkalite.formats.codec.group_records import ConsumerGroupMemberMetadata
from kafkalite.network.client.native import share_member
from kafkalite.network.protocol.apis.share import ShareSettings
from kafkalite.storage.state_records import records_of_kind
from kafkalite.system import clock
from tests.kit.manual_clock import ManualClock

pytestmark = pytest.mark.store("file", durability="none")


@pytest.fixture(params=["local", "served"])
def client(request: pytest.FixtureRequest, store: Store) -> Iterator[Store]:
    """The store itself, or a connection to a server of it."""
    if request.param == "local":
        yield store
        return
    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        yield remote


@pytest.fixture
def jobs(store: Store) -> Topic[bytes, int]:
    topic = store.topic("jobs", value=int)
    topic.append(0)
    return topic


def test_a_slow_job_runs_once(store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock) -> None:
    with client.share_group("g", "jobs") as slow, store.share_group("g", jobs) as other:
        for _ in slow.records(max_records=1):
            manual_clock.advance(200)
            assert other.poll(timeout=0) == []
        slow.commit()

        assert sum(other.lag().values()) == 0


def test_a_slow_list_of_jobs_runs_once(
    store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    jobs.append_many(range(1, 80))
    with store.share_group("g", jobs) as other:
        with client.share_group("g", "jobs") as slow:
            polled = slow.poll()
            for _ in polled:
                manual_clock.advance(1)
                assert other.poll(timeout=0) == []

        assert len(polled) == 80
        assert sum(other.lag().values()) == 0


@pytest.mark.parametrize("client", ["served"], indirect=True)
def test_a_server_that_knows_only_time_limits_renews_the_locks(
    store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Such a server skips the tagged field, as if it had not been sent.
    monkeypatch.setattr(share_member, "ShareSettings", lambda has_no_time_limit, **fields: ShareSettings(**fields))

    with client.share_group("g", "jobs") as slow, store.share_group("g", jobs) as other:
        assert slow.poll()
        manual_clock.advance(200)

        assert other.poll(timeout=0) == []


def test_a_frozen_member_loses_its_job_to_another(
    store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with client.share_group("g", "jobs") as frozen, store.share_group("g", jobs) as other:
        [job] = frozen.poll()
        manual_clock.jump(44)
        assert other.poll(timeout=0) == []

        manual_clock.jump(2)
        assert [again.delivery_count for again in other.poll(timeout=0)] == [2]

        frozen.accept(job)
        with pytest.raises(InvalidRecordStateError):
            frozen.commit()


def test_a_frozen_member_keeps_a_job_that_no_other_has_taken(
    client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with client.share_group("g", "jobs") as group:
        [job] = group.poll()
        manual_clock.jump(600)
        group.accept(job)
        group.commit()

        assert sum(group.lag().values()) == 0


@pytest.mark.parametrize("is_set_on_group", [False, True])
def test_a_time_limit_applies_to_a_live_member(
    store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock, is_set_on_group: bool
) -> None:
    if is_set_on_group:
        store.admin.alter_group("g", share_record_lock_duration_ms=20_000)
    limit_ms = None if is_set_on_group else 20_000

    with client.share_group("g", "jobs", acquire_timeout_ms=limit_ms) as slow, store.share_group("g", jobs) as other:
        [job] = slow.poll()
        manual_clock.advance(21)

        assert [again.delivery_count for again in other.poll(timeout=0)] == [2]
        with pytest.raises(InvalidRecordStateError):
            slow.accept(job)


def test_a_lock_that_its_member_does_not_know_of_expires(
    store: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with store.share_group("g", jobs) as busy, store.share_group("g", jobs) as other:
        busy._acquisitions.member.exchange(Exchange({}, max_records=1))  # As if Ctrl-C had dropped the outcome.
        jobs.append(1)
        assert busy.poll()
        manual_clock.advance(46)

        assert [job.value for job in other.poll(timeout=0)] == [0]


def test_prefetched_jobs_return_within_a_second(
    store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    jobs.append_many(range(1, 30))
    with client.share_group("g", "jobs") as hung, store.share_group("g", jobs) as other:
        records = hung.records()
        for _ in range(20):
            next(records)
        manual_clock.advance(1)

        taken = [(job.value, job.delivery_count) for job in other.poll(timeout=0)]

    assert taken == [(value, 1) for value in range(20, 30)]


def test_a_job_that_is_held_for_long_stalls_a_group_that_makes_progress(
    store: Store, client: Store, jobs: Topic[bytes, int], manual_clock: ManualClock
) -> None:
    with store.share_group("g", jobs) as hung, store.share_group("g", jobs) as other:
        assert hung.poll()
        acquired_ms = clock.now_ms()
        for seconds in (55, 10):
            assert not client.admin.groups("g")[0].is_stalled
            manual_clock.advance(seconds)
            jobs.append(1)
            assert len(list(other.records(max_records=1))) == 1

        [info] = client.admin.groups("g")

    assert info.partitions[0].stalled_since_ms == pytest.approx(acquired_ms, abs=2)
    assert info.partitions[0].owner == hung._acquisitions.member.member_id
    assert diagnosis.hints(info)[0].count("process ") == 1


def test_a_slow_consumer_keeps_its_partition_even_while_another_waits_for_it(
    store: Store, manual_clock: ManualClock
) -> None:
    topic = store.topic("events", partitions=2)
    topic.append(b"a", partition=0)
    topic.append(b"b", partition=1)
    lost: list[object] = []
    with store.consumer_group("g", topic, on_lost=lambda _, partitions: lost.append(partitions)) as slow:
        assert slow.poll()
        with store.consumer_group("g", topic) as other:
            other.poll(timeout=0)
            for _ in range(700):  # A longer step would make the heartbeat thread late, which removes no member.
                manual_clock.jump(0.5)
                manual_clock.advance(0)
            slow.commit()
            slow.poll(timeout=0)

    assert lost == []


def stored_rebalance_timeouts(store: Store) -> list[int]:
    members = engine_of(store).read(lambda snapshot: list(records_of_kind(snapshot, ConsumerGroupMemberMetadata, "g")))
    return [member.rebalance_timeout_ms for member in members]


def test_a_static_member_does_not_inherit_the_limit_that_is_stored_for_it(store: Store) -> None:
    topic = store.topic("events")
    with store.consumer_group("g", topic, group_instance_id="one", max_poll_interval_ms=300_000):
        pass

    with store.consumer_group("g", topic, group_instance_id="one"):
        assert stored_rebalance_timeouts(store) == [2**31 - 1]


@pytest.mark.real_time
@pytest.mark.parametrize("client", ["served"], indirect=True)
def test_over_a_connection_the_limit_is_a_day_and_exceeding_it_raises(
    store: Store, client: Store, jobs: Topic[bytes, int]
) -> None:
    with client.consumer_group("g", "jobs") as group:
        assert group.poll(timeout=60)
        assert stored_rebalance_timeouts(store) == [24 * 3_600_000]

        member: Any = group._session.member
        member._fetcher._on_poll_interval_exceeded()

        with pytest.raises(FencedMemberError, match="86400000 ms"):
            group.poll(timeout=60)
