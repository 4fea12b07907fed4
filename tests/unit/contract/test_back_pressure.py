"""A transaction that requires free space, and one that is committed again after a refusal."""

import math
import os
from collections.abc import Iterator
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, NotEnoughReplicasError, StoreFullError, TransactionStateError
from tests.unit.contract.kit import only, over
from tests.unit.storage.free_space_kit import BOUND, HALF, SIZE, fill, offer

bounded = over(clusters="Apache Kafka has no max_store_bytes")


@pytest.fixture
def small(store: kafkalite.Store) -> Iterator[kafkalite.Store]:
    """A store with `max_store_bytes`, and an empty topic "t"."""
    store.topic("t")
    store.alter(max_store_bytes=BOUND)
    yield store
    store.alter(max_store_bytes=-1)


def test_an_unbounded_store_has_free_space(store: kafkalite.Store) -> None:
    topic = store.topic("t")

    with store.transaction() as transaction:
        for fraction in (-0.1, 1, 50, math.nan, "0.5", None):
            with pytest.raises(ConfigError, match="fraction="):
                transaction.require_free_space(fraction)

        transaction.require_free_space(0.9999)
        transaction.send(topic, b"a")

    assert len(list(topic.read())) == 1
    with pytest.raises(TransactionStateError):
        transaction.require_free_space(0.5)


@bounded
def test_other_appends_can_use_the_space_that_was_kept_free(small: kafkalite.Store) -> None:
    # `fill` and `offer` require half of the space to stay free. The other half holds about HALF records.
    count = fill(small)
    assert HALF - 3 <= count <= HALF

    is_accepted = offer(small, delay=60)
    assert not is_accepted
    assert small.topic("t").end_offsets() == {0: count}

    for _ in range(count // 2):
        small.topic("t").append(os.urandom(SIZE))


@bounded
@pytest.mark.parametrize("fraction", [0, 0.5])
def test_a_refused_commit_can_be_repeated(small: kafkalite.Store, fraction: float) -> None:
    fill(small, fraction=fraction)
    results = small.topic("results")

    with small.transaction() as transaction:
        transaction.require_free_space(fraction)
        transaction.require_free_space(0)  # this does not lower the requirement
        delivery = transaction.send(results, os.urandom(10 * SIZE))

        for _ in range(2):
            with pytest.raises(StoreFullError, match=f"max_store_bytes={BOUND}"):
                transaction.commit()
        assert not delivery.done()

        with small.autocommit():
            small.delete_topic("t")
        transaction.commit()

    assert results.end_offsets() == {0: 1}


@bounded
def test_the_end_of_the_block_does_not_repeat_a_refused_commit(small: kafkalite.Store) -> None:
    with pytest.raises(TransactionStateError, match="must leave 99.9%"), small.transaction() as transaction:  # noqa: PT012, RUF043
        transaction.require_free_space(0.999)
        delivery = transaction.send("t", os.urandom(SIZE))
        with pytest.raises(StoreFullError):
            transaction.commit()
        small.alter(max_store_bytes=-1)  # another commit would now succeed

    assert delivery.done()
    assert small.topic("t").end_offsets() == {0: 0}


@only("served")
def test_a_commit_can_wait_for_replicas(
    store: kafkalite.Store, served_store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    topic = store.topic("t")
    committer = engine_of(served_store).committer
    # A retry that is still in flight at the deadline has an unknown outcome. With this backoff, the client retries once
    # immediately, and then sleeps until the deadline.
    monkeypatch.setattr("kafkalite.network.client.connection.BACKOFF", kafkalite.Backoff(2, maximum=2, jitter=0))

    for handle in (served_store, store):
        with handle.transaction() as transaction:
            transaction.send("t", b"a")

            committer.leadership = Mock(check=Mock(side_effect=NotEnoughReplicasError("two hosts are gone")))
            with pytest.raises(NotEnoughReplicasError):
                transaction.commit(timeout=2)

            committer.leadership = None
            transaction.commit()

    assert topic.end_offsets() == {0: 2}
