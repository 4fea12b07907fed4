"""What a forked child may do with the objects that it inherits, and that its sends are stored once."""

import multiprocessing
import os
import signal
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from tests.kit.forks import Forked
from tests.unit.contract.kit import blocking_only, only
from tests.unit.guarantees.kit import HOUR_MS, Site, stored_ends, values
from tests.unit.guarantees.one_task_kit import send_later
from tests.unit.guarantees.promises_kit import for_each_class, outcome_of, rows_of, try_rows
from tests.unit.guarantees.table_kit import Row

pytestmark = pytest.mark.needs("fork")
on_a_file = only("file")  # With a `kafka://` URL, the guide to deployment says to connect after the fork.


def in_child(site: Site, work: Callable[[], Any]) -> Any:
    """Return the result of `work` in a child that ends with `os._exit`, as under `ForkingTCPServer`."""

    def run() -> Any:
        if site.is_asyncio:
            site.store.loop.start()
        return work()

    with closing(Forked(run)) as child:
        return child.result()


def keeps_the_rule_in_a_child(site: Site, row: Row) -> None:
    """The call works or is refused, and the child does not store the send that its parent has buffered."""
    with site.scene() as scene:
        row.prepare(scene)
        wait = send_later(site.lingering, scene.other_topic, None)
        if row.class_name == "Transaction":
            assert scene.tx is not None

        try:
            outcome = in_child(site, lambda: outcome_of(partial(row.call, scene)))
        finally:
            scene.end_transaction()
            site.lingering.flush()
            wait()

        assert outcome == row.in_child
        assert len(list(scene.owned_other_topic.read())) == 2


@pytest.mark.full
@on_a_file
@for_each_class
def test_every_call_in_a_forked_child(site: Site, class_name: str) -> None:
    try_rows(site, rows_of(class_name), keeps_the_rule_in_a_child)


@on_a_file
@pytest.mark.parametrize("method", ["send", "send_many"])
def test_an_inherited_producer_stores_a_send_before_it_returns(site: Site, method: str) -> None:
    views = site.store.topic("views", value=str)
    producer = site.lingering

    def handle(page: str) -> None:
        value = page if method == "send" else [page]
        getattr(producer, method)(views, value)

    for page in ("home", "cart"):
        in_child(site, partial(handle, page))

    assert values(views.read()) == ["home", "cart"]


def is_buffered(store: Store, producer: kafkalite.Producer) -> bool:
    producer.send("views", b"")
    return stored_ends(store, "views") == {("views", 0): 0}


@on_a_file
@blocking_only("with asyncio, a child awaits each send")
def test_a_producer_that_is_opened_after_the_fork_buffers(site: Site) -> None:
    site.store.topic("views")

    assert in_child(site, lambda: is_buffered(site.store, site.store.producer(linger_ms=HOUR_MS)))


@on_a_file
@blocking_only("with asyncio, a child awaits each send")
def test_a_child_of_multiprocessing_buffers_and_stores_at_its_exit(site: Site) -> None:
    views = site.store.topic("views")
    producer = site.lingering

    def work() -> None:
        assert is_buffered(site.store, producer)

    child = multiprocessing.get_context("fork").Process(target=work)
    child.start()
    child.join()

    assert child.exitcode == 0
    assert values(views.read()) == [b""]


def test_sends_survive_a_kill_after_the_store_is_flushed(tmp_path: Path) -> None:
    def flush_and_die() -> None:
        store = kafkalite.connect(tmp_path / "store.klite")
        orders = store.topic("orders", value=int)
        producer = store.producer(linger_ms=HOUR_MS)
        for number in range(100):
            producer.send(orders, number)
        store.flush()
        os.kill(os.getpid(), signal.SIGKILL)

    with closing(Forked(flush_and_die)) as child:
        assert child.wait() == -signal.SIGKILL

    with kafkalite.connect(tmp_path / "store.klite", create=False) as store:
        assert values(store.topic("orders", value=int).read()) == list(range(100))
