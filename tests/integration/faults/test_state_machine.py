"""Model-based test of the whole public API, with faults between operations.

`StoreMachine` in `tests/unit` models one store through one handle. This machine uses several stores on one path, old
handles, and a producer that buffers its records. It adds reads of every form, altered settings, handles of deleted
topics, read-only stores, opened copies, and crashes with records in flight.

`tests/soak` runs it with more seeds, and prints the seed of each round.
"""

import shutil
from collections.abc import Callable
from typing import Any, Final

import hypothesis
import pytest
from hypothesis import Phase, settings
from hypothesis.stateful import run_state_machine_as_test

import kafkalite
from tests.integration.faults.state_machine_kit import (
    PLACES,
    QUIET,
    FaceMachine,
    machine_of,
)
from tests.kit.ledger import LEDGER
from tests.unit.storage.kit import copied

FAULT_CLASS: Final = "process crashes"
pytestmark = pytest.mark.usefixtures("scratch")


QUICK: Final = settings(QUIET, stateful_step_count=50, derandomize=True, phases=[Phase.generate])
"""Failures are not shrunk here, because that takes minutes. `tests/soak` shrinks them."""


@pytest.mark.full
@pytest.mark.parametrize(("layout", "durability"), PLACES)
def test_public_api_matches_the_model(layout: str, durability: str, seed: int) -> None:
    machine = hypothesis.seed(seed)(machine_of(layout, durability))
    run_state_machine_as_test(machine, settings=settings(QUICK, max_examples=40))


def test_producer_sending_by_name_finds_a_recreated_topic() -> None:
    """After the topic was deleted and created again, with `send_many` as with `send`."""
    with kafkalite.connect(":memory:") as store, store.producer() as producer:
        store.topic("t")
        producer.send("t", b"1").result(60)
        producer.send_many("t", [b"2"]).result(60)
        store.delete_topic("t")
        store.topic("t")
        assert producer.send("t", b"3").result(60).offset == 0
        store.delete_topic("t")
        store.topic("t")
        # A defect: raises UnknownTopicError, since send_many keeps the state of the topic that was deleted.
        assert producer.send_many("t", [b"4"]).result(60) == {0: range(1)}
        assert store.check().ok


def _ignores_expectations(append: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, value, **named: append(self, value, **(named | {"expected_end_offset": None}))


def _one_more(tail: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, n: tail(self, n + 1)


def _from_the_start(read: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, partition=None, *, start="earliest", until="end": read(self, partition, until=until)


def _not_at_all(alter: Callable[..., Any]) -> Callable[..., Any]:
    return lambda self, **named: None


@pytest.mark.parametrize(
    ("name", "broken"),
    [("append", _ignores_expectations), ("tail", _one_more), ("read", _from_the_start), ("alter", _not_at_all)],
)
def test_canary_an_api_that_differs_from_the_model(
    monkeypatch: pytest.MonkeyPatch, name: str, broken: Callable[..., Any]
) -> None:
    """One method of Topic is broken, and the machine finds it; it is not to find the smallest case."""
    monkeypatch.setattr(kafkalite.Topic, name, broken(getattr(kafkalite.Topic, name)))
    run_settings = settings(QUICK, max_examples=500)
    with LEDGER.isolated(), pytest.raises((AssertionError, pytest.fail.Exception)):
        run_state_machine_as_test(machine_of("memory", "none"), settings=run_settings)


class Restored(FaceMachine):
    """A store whose journal, at each opening, is put back to the one before: sound in itself, and old."""

    def _open_again(self) -> None:
        if self.layout == "directory" and not self.others:
            earlier = sorted(self.directory.glob("earlier*"))
            copied(self.path, self.directory, f"earlier{len(earlier):04}")
            if earlier:
                shutil.rmtree(self.path)
                shutil.copytree(earlier[-1], self.path)
        super()._open_again()


def test_canary_a_store_that_loses_records_on_reopen() -> None:
    machine = type("Machine", (Restored,), {"layout": "directory", "durability": "none"})
    run_settings = settings(QUICK, max_examples=500)
    with LEDGER.isolated(), pytest.raises(AssertionError):
        run_state_machine_as_test(machine, settings=run_settings)
