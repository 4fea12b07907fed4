"""`examples/outbox` on SQLite: rows that fail, and a relay that is interrupted at any step.

A step is a line of the relay or a change to the store's files. At each step in turn, the process is killed. At each
line in turn, a rival does the same work.
"""

from contextvars import Context
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

import kafkalite
from kafkalite import Store, Transaction, errors
from tests.integration.examples.recipes_kit import RECIPE, sweep
from tests.project.docs_kit import ROOT

pytestmark = pytest.mark.store("file")

EXAMPLE = ROOT / "examples" / "outbox"


def load_outbox(old: str = "", new: str = "") -> SimpleNamespace:
    """Load the module so that `sweep` traces it. A canary replaces `old` in it."""
    source = (EXAMPLE / "outbox.py").read_text()
    assert old in source
    names = {"__name__": "outbox", "Context": Context}  # A canary uses it to read outside its transaction.
    exec(compile(source.replace(old, new), RECIPE, "exec"), names)
    return SimpleNamespace(**names)


outbox = load_outbox()


def database(directory: Path) -> sa.Engine:
    # A rival in the same thread cannot wait for SQLite's lock, so each statement commits at once.
    engine = sa.create_engine(f"sqlite:///{directory}/db", poolclass=sa.NullPool, isolation_level="AUTOCOMMIT")
    outbox.table.create(engine, checkfirst=True)
    return engine


def insert(engine: sa.Engine, *texts: str) -> None:
    with Session(engine) as session:
        for text in texts:
            outbox.add(session, "event", {"text": text})


def publish(tx: Transaction, kind: str, payload: dict[str, str]) -> None:
    tx.send("events", payload["text"].encode())


def events(store: Store) -> list[str]:
    return [record.value.decode() for record in store.topic("events").read()]


def row_errors(engine: sa.Engine) -> list[str | None]:
    with engine.connect() as db:
        return list(db.scalars(sa.select(outbox.table.c.error)))


@pytest.fixture
def engine(tmp_path: Path, store: Store) -> sa.Engine:
    """A database with three waiting rows, whose topic exists."""
    store.topic("events")
    engine = database(tmp_path)
    insert(engine, "a", "b", "c")
    return engine


def failing_at_b(error: Exception):
    def publish_and_fail(tx: Transaction, kind: str, payload: dict[str, str]) -> None:
        publish(tx, kind, payload)
        if payload["text"] == "b":
            raise error

    return publish_and_fail


def test_a_failing_row_is_set_aside_until_its_error_is_cleared(engine: sa.Engine, store: Store, caplog) -> None:
    outbox.Relay(engine, store, failing_at_b(KeyError("item"))).run(burst=True)

    assert events(store) == ["a", "c"]
    assert row_errors(engine) == ["KeyError('item')"]
    assert "cannot relay outbox row" in caplog.text

    with engine.begin() as db:
        db.execute(sa.text("UPDATE outbox SET error = NULL"))
    outbox.Relay(engine, store, publish).run(burst=True)

    assert events(store) == ["a", "c", "b"]
    assert row_errors(engine) == []


def test_a_row_that_the_store_refuses_is_set_aside(engine: sa.Engine, store: Store) -> None:
    insert(engine, "x" * 2_000_000, "d")

    outbox.Relay(engine, store, publish).run(burst=True)

    (error,) = row_errors(engine)
    assert error.startswith("RecordTooLargeError")
    assert events(store) == ["a", "b", "c", "d"]


@pytest.mark.parametrize("failure", [errors.StoreFullError, errors.KafkaTimeoutError, errors.StoreGoneError])
def test_a_failure_of_the_store_keeps_the_order(engine: sa.Engine, store: Store, failure: type[Exception]) -> None:
    with pytest.raises(failure):
        outbox.Relay(engine, store, failing_at_b(failure("injected"))).run(burst=True)
    outbox.Relay(engine, store, publish).run(burst=True)

    assert events(store) == ["a", "b", "c"]


def test_a_conflict_on_another_key_loses_no_row(engine: sa.Engine, store: Store) -> None:
    prices = store.topic("prices", key_index=True)

    def publish_with_one_conflict(tx: Transaction, kind: str, payload: dict[str, str]) -> None:
        if tx.get(prices, b"tea") is None:
            with store.autocommit():
                prices.append(b"3", key=b"tea")
        publish(tx, kind, payload)

    outbox.Relay(engine, store, publish_with_one_conflict).run(burst=True)

    assert events(store) == ["a", "b", "c"]


def sweep_outbox(root: Path, interruption: str, module: SimpleNamespace) -> None:
    def drain(directory: Path) -> None:
        with kafkalite.connect(directory / "store") as store:
            store.topic("events")
            relay = module.Relay(database(directory), store, publish)
            while relay.relay_batch(limit=2):
                pass

    def prepare(directory: Path) -> None:
        insert(database(directory), "a")
        drain(directory)
        insert(database(directory), "b", "c", "d")

    def verify(directory: Path) -> None:
        insert(database(directory), "e")  # the restarted relay's batches differ from those of the first
        drain(directory)
        with kafkalite.connect(directory / "store") as store:
            assert events(store) == ["a", "b", "c", "d", "e"], "lost or duplicated"

    sweep(root, interruption, prepare, drain, verify)


@pytest.mark.parametrize("interruption", ["kill", "rival"])
def test_the_outbox_sends_each_row_once_and_in_order(tmp_path: Path, interruption: str) -> None:
    sweep_outbox(tmp_path, interruption, outbox)


@pytest.mark.full
@pytest.mark.parametrize(
    ("interruption", "old", "new"),
    [
        ("kill", "tx.get(self.relayed, uuid) is None", "True"),
        ("rival", "tx.get(self.relayed, ", "Context().run(self.relayed.get, "),
    ],
)
def test_canary_a_faulty_relay_is_seen(tmp_path: Path, interruption: str, old: str, new: str) -> None:
    with pytest.raises(AssertionError, match="lost or duplicated"):
        sweep_outbox(tmp_path, interruption, load_outbox(old, new))
