"""The event store guide's process manager, snapshots and erasure, taken from the page, under kills and races."""

import ast
import contextvars
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import chdir, closing, contextmanager
from pathlib import Path
from types import ModuleType

import pytest

import kafkalite
from tests.integration.examples.recipes_kit import RECIPE, sweep
from tests.kit import budget
from tests.project.docs_kit import DOCS, blocks

DAY_S = 86_400
DEMONSTRATION = ("print(", "with ", "gift = ", "page = ")
INTERRUPTED_FUNCTIONS = {"issue", "redeem", "apply", "erase"}
NO_CHANGE = ("", "")


def definitions(change: tuple[str, str] = NO_CHANGE) -> list[ast.stmt]:
    """Return the page's statements without those that demonstrate them. A canary replaces one text with another."""
    page = (DOCS / "how-to" / "event-store.md").read_text(encoding="utf-8")
    source = "".join(block.text for block in blocks(page) if block.language == "python")
    assert change[0] in source
    return [
        node
        for node in ast.parse(source.replace(*change)).body
        if "CREATE TABLE" in (text := ast.unparse(node))
        or not (isinstance(node, ast.Expr) or text.startswith(DEMONSTRATION))
    ]


@contextmanager
def ledger(directory: Path, change: tuple[str, str] = NO_CHANGE) -> Iterator[ModuleType]:
    bank = ModuleType("bank")
    with chdir(directory), pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "bank", bank)
        for node in definitions(change):
            file = RECIPE if getattr(node, "name", "") in INTERRUPTED_FUNCTIONS else "<page>"
            exec(compile(ast.Module([node], []), file, "exec"), vars(bank))
        with bank.store, closing(bank.app), closing(bank.database):
            yield bank


def check_vouchers(bank: ModuleType, deposit: int) -> Counter[str]:
    """The buyer made one deposit, and each voucher has its own amount. Return how many each account has received."""
    _, *records = bank.events.read()
    bought = [record.value.amount for record in records if isinstance(record.value, bank.Withdrawn)]
    paid = [record for record in records if isinstance(record.value, bank.Deposited)]
    assert bought
    assert sorted(record.value.amount for record in paid) == sorted(bought) == sorted(set(bought)), "not paid once"
    balances = Counter(buyer=deposit)
    for record in records:
        balances[record.key] += (
            record.value.amount if isinstance(record.value, bank.Deposited) else -record.value.amount
        )
        assert balances[record.key] >= 0, "overdrawn"
    assert {task.reason for task in bank.app.find("READY", "RUNNING", "FAILED")} <= {"ValueError: refused"}
    bank.balances.catch_up()
    assert dict(bank.database.execute("SELECT * FROM balances")) == dict(balances)
    return Counter(record.key for record in paid)


def sweep_vouchers(root: Path, interruption: str, change: tuple[str, str] = NO_CHANGE) -> None:
    """A friend races the timeout for one voucher, while the buyer orders two more and can afford only one."""

    def prepare(directory: Path) -> None:
        with ledger(directory) as bank:
            bank.events.append(bank.Deposited(100), key="buyer")
            gift = bank.issue.enqueue("buyer", 10)
            bank.app.run_due()
            bank.redeem.enqueue(gift.get(), "friend")
            bank.issue.enqueue("buyer", 60)
            bank.issue.enqueue("buyer", 70)

    def work(directory: Path) -> None:
        with ledger(directory, change) as bank:
            bank.app.run_due(skip_delays=interruption == "rival")  # no pool takes over a task before it is due

    def verify(directory: Path) -> None:
        with ledger(directory, change) as bank:
            if bank.app.counts()["RUNNING"]:  # only a pool takes over from a dead worker
                run_workers(directory, change)
            while bank.app.run_due(skip_delays=True):
                pass
            assert check_vouchers(bank, 100).total() >= 2

    sweep(root, interruption, prepare, work, verify)


def run_workers(directory: Path, change: tuple[str, str], workers: int = 1, more_code: str = "") -> None:
    (directory / "bank.py").write_text("\n".join([*map(ast.unparse, definitions(change)), more_code]))
    command = [sys.executable, "-m", "kafkalite", "tasks", "run", "bank:app", f"--workers={workers}", "--burst"]
    subprocess.run(command, cwd=directory, check=True)


@pytest.mark.parametrize("interruption", ["rival", "kill"])
def test_a_voucher_is_paid_once_wherever_its_step_is_interrupted(tmp_path: Path, interruption: str) -> None:
    sweep_vouchers(tmp_path, interruption)


@pytest.mark.full
@pytest.mark.parametrize(
    ("interruption", "old", "new", "message"),
    [
        (
            "rival",
            "context.transaction.get(vouchers, ",
            "__import__('contextvars').Context().run(vouchers.get, ",
            "not paid once",
        ),
        ("rival", "load(buyer)", "__import__('contextvars').Context().run(load, buyer)", "overdrawn"),
        ("kill", "context.transaction.send(events, ", "events.append(", "not paid once"),
    ],
)
def test_canary_a_faulty_step_is_seen(tmp_path: Path, interruption: str, old: str, new: str, message: str) -> None:
    with pytest.raises(AssertionError, match=message):
        sweep_vouchers(tmp_path, interruption, (old, new))


KILLER = """
import os, pathlib, signal
from kafkalite.system import disk

def arm(buyer, load=load):
    with suppress(FileNotFoundError):
        for ticket in pathlib.Path().glob("*.kill") if not steps else ():
            ticket.unlink()
            steps.append(int(ticket.stem))
            disk.on_fault_point = count_down
            break
    return load(buyer)

def count_down(_):
    steps[0] -= 1
    if steps[0] < 0:
        pathlib.Path(f"{os.getpid()}.killed").touch()
        os.kill(os.getpid(), signal.SIGKILL)

load, steps = arm, []
"""
"""A worker that takes the file `N.kill` dies after N more changes to the store's files."""


@pytest.mark.full
def test_vouchers_are_paid_once_by_a_pool_whose_workers_are_killed(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    rounds = 0
    size = 50

    with ledger(tmp_path) as bank:
        bank.events.append(bank.Deposited(10**6), key="buyer")
        for _ in budget.rounds(3, at_least=3):
            first = rounds * size + 1
            for amount in range(first, first + size):
                code = bank.issue.enqueue("buyer", amount).id
                for friend in chance.sample(["alice", "bob"], chance.randrange(3)):
                    bank.redeem.enqueue(code, friend)

            for steps in chance.sample(range(40), 4):  # a task fails once it has lost five workers
                (tmp_path / f"{steps}.kill").touch()
            run_workers(tmp_path, ("days=30", "days=0"), 3, KILLER)
            for unused in tmp_path.glob("*.kill"):
                unused.unlink()
            rounds += 1

        while bank.app.run_due(skip_delays=True):  # a burst does not wait for a step that had ten conflicts
            pass
        paid = check_vouchers(bank, 10**6)
        kills = len(list(tmp_path.glob("*.killed")))

    print(f"{kills} kills, {paid}")
    assert paid.total() == rounds * size
    assert kills


# Snapshots and projections


def append_after_next_load(bank: ModuleType, event: object) -> None:
    """Let a rival append an event between a command's read and its write."""
    load = bank.load

    def load_and_append(account: str) -> object:
        bank.load = load
        state = load(account)
        contextvars.Context().run(bank.events.append, event, key=account)  # outside the command's transaction
        return state

    bank.load = load_and_append


def test_a_snapshot_never_hides_an_event(tmp_path: Path) -> None:
    with ledger(tmp_path) as bank:
        bank.events.append(bank.Deposited(10), key="a")
        append_after_next_load(bank, bank.Deposited(5))

        bank.save_snapshot("a")

        assert bank.load("a").balance == 15


def test_a_transfer_conflicts_with_a_withdrawal_after_its_backward_read(tmp_path: Path) -> None:
    with ledger(tmp_path) as bank:
        bank.events.append(bank.Deposited(100), key="a")
        bank.save_snapshot("a")
        append_after_next_load(bank, bank.Withdrawn(60))

        assert bank.transfer("request", "a", "b", 60) == "refused"


def test_a_deleted_projection_is_rebuilt_after_an_erasure(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "bank.klite") as store:
        store.topic("events", partitions=4, key_index=True)
    with ledger(tmp_path) as bank:
        add_customers(bank)
        erase(bank)
    (tmp_path / "balances.db").unlink()

    with ledger(tmp_path) as bank:
        bank.balances.catch_up()

        check_erased(bank, tmp_path)


# Erasure

DEPOSIT = 7_301_948_265_017
SAVINGS = 5_820_377_164_903
VOUCHER = 1_946_028_753_311
STRANGERS = 9_157_463_820_449
SECRETS = (DEPOSIT, SAVINGS, DEPOSIT + SAVINGS)  # only a snapshot and the projection have the sum


def files_with(directory: Path, *amounts: int) -> set[str]:
    """Search for amounts as JSON, and as the big-endian integers of Kafka and SQLite."""
    patterns = [pattern for amount in amounts for pattern in (b"%d" % amount, amount.to_bytes(6))]
    contents = {path.name: path.read_bytes() for path in directory.rglob("*") if path.is_file()}
    return {name for name, data in contents.items() if any(pattern in data for pattern in patterns)}


def add_customers(bank: ModuleType) -> None:
    for customer, account, amounts in (
        ("c7", "a1", [DEPOSIT, SAVINGS]),
        ("c7", "a2", [SAVINGS]),
        ("c8", "b", [STRANGERS]),
    ):
        bank.accounts.append(account, key=customer)
        for amount in amounts:
            bank.events.append(bank.Deposited(amount), key=account)
            bank.save_snapshot(account)
            bank.balances.catch_up()


def erase(bank: ModuleType) -> None:
    bank.database.execute("PRAGMA secure_delete = OFF")  # SQLite's default, which Debian changes
    bank.erase("c7")


def check_erased(bank: ModuleType, directory: Path) -> None:
    assert bank.database.execute("SELECT * FROM balances").fetchall() == [("b", STRANGERS)], "not erased"
    assert [bank.load(account)[0] for account in ("a1", "a2", "b")] == [0, 0, STRANGERS], "not erased"
    assert [record.key for record in bank.accounts.read()] == ["c8"], "not erased"
    assert files_with(directory, *SECRETS) == set(), "not erased"
    assert files_with(directory, STRANGERS) >= {"bank.klite", "balances.db"}


def erase_and_check(directory: Path, journal_mode: str, change: tuple[str, str] = NO_CHANGE) -> None:
    with ledger(directory, change) as bank:
        bank.database.execute(f"PRAGMA journal_mode = {journal_mode}")
        add_customers(bank)
        assert len(files_with(directory, DEPOSIT + SAVINGS)) == 2
        erase(bank)
        check_erased(bank, directory)


@pytest.mark.parametrize("journal_mode", ["DELETE", "WAL"])
def test_no_file_has_the_amounts_of_an_erased_customer(tmp_path: Path, journal_mode: str) -> None:
    erase_and_check(tmp_path, journal_mode)


@pytest.mark.full
@pytest.mark.parametrize(
    "omitted",
    [
        "events.delete_key(account.value)",
        "events.append(Erased(), key=account.value)",
        "accounts.delete_key(customer)",
        "purge=True",
        "VACUUM",
        "PRAGMA wal_checkpoint(TRUNCATE)",
    ],
)
def test_canary_the_erasure_needs_each_of_its_steps(tmp_path: Path, omitted: str) -> None:
    with pytest.raises(AssertionError, match="not erased"):
        erase_and_check(tmp_path, "WAL", (omitted, ""))


@pytest.mark.full
def test_an_erasure_that_is_killed_can_be_repeated(tmp_path: Path) -> None:
    def prepare(directory: Path) -> None:
        with ledger(directory) as bank:
            add_customers(bank)

    def work(directory: Path) -> None:
        with ledger(directory) as bank:
            erase(bank)

    def verify(directory: Path) -> None:
        with ledger(directory) as bank:
            erase(bank)
            check_erased(bank, directory)

    sweep(tmp_path, "kill", prepare, work, verify)


def test_a_purge_after_seven_days_erases_the_arguments_of_tasks(tmp_path: Path) -> None:
    with ledger(tmp_path) as bank:
        add_customers(bank)
        gift = bank.issue.enqueue("a1", VOUCHER)
        bank.app.run_due()
        bank.redeem.enqueue(gift.get(), "a1")
        bank.app.run_due()
        erase(bank)
        assert files_with(tmp_path, VOUCHER) == {"bank.klite"}
        with kafkalite.ControlledServer(bank.store) as server:
            server.advance_clock(7 * DAY_S + 1)
            assert bank.store.compact(purge=True).problems == ()
            assert files_with(tmp_path, VOUCHER) == set()
            assert bank.app.run_due(skip_delays=True) == 1  # the timeout must not bring the account back
        bank.balances.catch_up()
        check_erased(bank, tmp_path)
