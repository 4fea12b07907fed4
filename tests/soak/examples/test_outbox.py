"""`examples/outbox` relays each committed row once, and no other, although its two relays are killed repeatedly.

The reference is the database's table of orders. Each order must have one event and one task.
"""

import itertools
import random
import runpy
import shutil
import signal
import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
import sqlalchemy as sa
from sqlalchemy.orm import Session

from tests.kit import budget
from tests.kit.manual_clock import until
from tests.kit.postgres import postgres
from tests.kit.procs import Child, python

EXAMPLE = Path(__file__).parents[3] / "examples" / "outbox"
BUDGET_S = 4
KILL_POINTS = ["after the store's commit", "in the store's commit", "before the database's commit"]
RELAY = """
import itertools, os, signal, sys
import sqlalchemy as sa
import outbox, shop
from kafkalite.system import disk

relay = outbox.Relay(shop.engine, shop.app.store, shop.publish)
calls = itertools.count(1)

def die_at_call(number):
    if next(calls) == number:
        os.kill(os.getpid(), signal.SIGKILL)

match sys.argv[1]:
    case "in the store's commit":
        disk.on_fault_point = lambda name: die_at_call(int(sys.argv[2]))
    case "after the store's commit":
        type(relay.store).flush = lambda store: die_at_call(3)
    case "before the database's commit":
        sa.event.listen(shop.engine, "commit", lambda connection: die_at_call(3))
print("ready")
relay.run()
"""


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.needs("psql"))])
def database_url(request: pytest.FixtureRequest, open_to_all: Path) -> Iterator[str]:
    if request.param == "sqlite":
        yield f"sqlite:///{open_to_all}/shop.sqlite3?timeout=60"
    else:
        with postgres(open_to_all) as url:
            yield url.replace("postgresql", "postgresql+psycopg2")


@pytest.fixture
def shop(database_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SimpleNamespace]:
    """The example's application, from a copy in the working directory."""
    shutil.copytree(EXAMPLE, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SHOP_DATABASE_URL", database_url)
    monkeypatch.setitem(sys.modules, "outbox", SimpleNamespace(**runpy.run_path("outbox.py")))
    shop = SimpleNamespace(**runpy.run_path("shop.py", run_name="shop"))
    shop.Base.metadata.create_all(shop.engine)
    yield shop
    shop.app.close()
    shop.engine.dispose()


class Customers:
    """Places orders in overlapping transactions. An order's item is the logical time of its insertion."""

    def __init__(self, shop: SimpleNamespace, rng: random.Random) -> None:
        self.shop = shop
        self.rng = rng
        self.clock = itertools.count()
        self.open_orders: dict[Session, list[int]] = {}
        self.commit_times: dict[int, int] = {}
        self.rollbacks = 0
        # SQLite has one writer at a time, so it cannot commit out of order. It reuses ids instead.
        self.max_open = 1 if shop.engine.name == "sqlite" else 8

    def place_orders(self) -> None:
        for _ in range(5):
            session = Session(self.shop.engine)
            self.open_orders[session] = [next(self.clock) for _ in range(self.rng.randint(1, 3))]
            for item in self.open_orders[session]:
                self.shop.place_order(session, str(item))
            if len(self.open_orders) == self.max_open:
                self.end_random_transaction()

    def end_random_transaction(self) -> None:
        with self.rng.choice(list(self.open_orders)) as session:
            items = self.open_orders.pop(session)
            if self.rng.random() < 0.2:
                session.rollback()
                self.rollbacks += 1
            else:
                session.commit()
                self.commit_times.update(dict.fromkeys(items, next(self.clock)))


def query(shop: SimpleNamespace, sql: str) -> list[tuple]:
    with shop.engine.connect() as db:
        return [tuple(row) for row in db.execute(sa.text(sql))]


def relay_under_kills(shop: SimpleNamespace, rng: random.Random, rounds: Iterable[int]) -> Customers:
    """In each round, one relay kills itself at a chosen point, and then the other is killed wherever it is."""
    customers = Customers(shop, rng)

    def order_until_exit(relay: Child) -> None:
        def has_exited() -> bool:
            if len(query(shop, "SELECT id FROM outbox")) < 150:
                customers.place_orders()
            return not relay.is_running()

        until(has_exited)

    for number in rounds:
        kill_point = KILL_POINTS[number % len(KILL_POINTS)]
        with python(RELAY, kill_point, rng.randint(1, 200)) as victim, python(RELAY, "nowhere") as rival:
            victim.wait_for("ready")
            rival.wait_for("ready")
            order_until_exit(victim)
            rival.kill()
            assert victim.wait() == -signal.SIGKILL, victim.complaints
            assert rival.wait() == -signal.SIGKILL, rival.complaints

    while customers.open_orders:
        customers.end_random_transaction()
    with Child([sys.executable, "shop.py", "--burst"]) as relay:
        relay.succeed()
    return customers


def check_events(shop: SimpleNamespace) -> list[int]:
    """Compare the events with the committed orders, and return their items in the topic's order."""
    events = [(int(record.key), record.value) for record in shop.app.store.topic("orders", key=str, value=str).read()]
    orders = query(shop, "SELECT id, item FROM orders")

    assert set(events) == set(orders)
    assert len(events) == len(orders), "duplicated"
    return [int(item) for _, item in events]


def test_each_committed_row_is_relayed_once(shop: SimpleNamespace, seed: int, capsys) -> None:
    rounds = budget.rounds(BUDGET_S, at_least=2 * len(KILL_POINTS))
    customers = relay_under_kills(shop, random.Random(seed), rounds)
    shop.app.run_due()

    items = check_events(shop)
    receipts = Counter(capsys.readouterr().out.splitlines())
    assert receipts == {f"receipt for order {order_id}": 1 for (order_id,) in query(shop, "SELECT id FROM orders")}
    assert query(shop, "SELECT * FROM outbox") == []
    assert shop.app.store.check().ok

    # No row is overtaken by one that was inserted after its commit.
    overtaken = 0
    for item, latest_insertion in zip(items, itertools.accumulate(items, max), strict=True):
        assert latest_insertion < customers.commit_times[item]
        if item < latest_insertion:
            overtaken += 1

    print(f"{len(items)} rows, {overtaken} after a higher id, {customers.rollbacks} rollbacks")
    assert customers.rollbacks > 0
    if shop.engine.name == "sqlite":
        assert overtaken == 0
    else:
        assert overtaken > 0


def test_canary_without_deduplication_rows_are_duplicated(shop: SimpleNamespace, seed: int) -> None:
    source = Path("outbox.py")
    source.write_text(source.read_text().replace("tx.get(self.relayed, uuid) is None", "True"))

    relay_under_kills(shop, random.Random(seed), rounds=range(1))

    with pytest.raises(AssertionError, match="duplicated"):
        check_events(shop)
