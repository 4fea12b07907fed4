"""The event store guide's process manager, projection and erasure, taken from the page, under kills and races."""

import ast
import itertools
import os
import random
import signal
import sqlite3
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, chdir, closing, contextmanager
from functools import partial
from pathlib import Path
from types import ModuleType

import pytest

import kafkalite
from tests.integration.examples.recipes_kit import RECIPE, sweep
from tests.kit import budget
from tests.kit.forks import Board, Forked, until
from tests.project.docs_kit import DOCS, blocks

DAY_S = 86_400
DEMONSTRATION = ("print(", "with ", "gift = ")
INTERRUPTED_FUNCTIONS = {"issue", "redeem", "apply", "project", "erase"}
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
    bank.project()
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
        ("rival", "context.transaction.get(vouchers, ", "(lambda key: vouchers._get(key, None))(", "not paid once"),
        ("rival", "key=buyer, expected_key_offset=offset", "key=buyer", "overdrawn"),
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


# A projection of several partitions, with a group

PARTITIONS = 4
ACCOUNTS = [f"account-{number}" for number in range(12)]
HAS_STALLED, MAY_RESUME, HAS_RESUMED = range(3)
"""The cells of the board that a stalling projector shares with the test."""


def create_events(directory: Path) -> None:
    with kafkalite.connect(directory / "bank.klite") as store:
        store.topic("events", partitions=PARTITIONS, key_index=True)


def append_events(directory: Path, model: Counter[str], chance: random.Random) -> None:
    """Append events for every account, and apply them to the model."""
    with ledger(directory) as bank, bank.store.transaction() as tx:
        for account in ACCOUNTS:
            deposit = chance.randrange(100, 1000)
            withdrawal = chance.randrange(100)
            tx.send(bank.events, bank.Deposited(deposit), key=account)
            tx.send(bank.events, bank.Withdrawn(withdrawal), key=account)
            model[account] += deposit - withdrawal


def projector(directory: Path, change: tuple[str, str] = NO_CHANGE) -> None:
    with ledger(directory, change) as bank:
        bank.run_projector()


def dying_projector(directory: Path, change: tuple[str, str], fatal_statement: int) -> None:
    """Project until the process is killed, just before its SQL statement with that number."""
    statements = itertools.count()

    def count_statement(_: str) -> None:
        if next(statements) == fatal_statement:
            os.kill(os.getpid(), signal.SIGKILL)

    with ledger(directory, change) as bank:
        bank.database.set_trace_callback(count_statement)
        bank.run_projector()


def stalling_projector(directory: Path, change: tuple[str, str], board: Board) -> None:
    """Stall between reading the first batch and applying it, for longer than the group waits."""
    with ledger(directory, change) as bank:
        apply = bank.apply

        def stall_and_apply(batch: object) -> None:
            board[HAS_STALLED] = 1
            until(lambda: board[MAY_RESUME], "permission to resume")
            apply(batch)
            board[HAS_RESUMED] = 1

        bank.apply = stall_and_apply
        bank.store.consumer_group = partial(bank.store.consumer_group, max_poll_interval_ms=300)
        bank.run_projector()


def read_table(directory: Path, table: str) -> dict[object, int]:
    # The connection is short-lived, because a forked child must not inherit one.
    with closing(sqlite3.connect(directory / "balances.db", timeout=60)) as database:
        return dict(database.execute(f"SELECT * FROM {table}"))


def wait_until_projected(directory: Path) -> None:
    with ledger(directory) as bank:
        ends = {record.partition: record.offset + 1 for record in bank.events.read()}
    assert len(ends) == PARTITIONS
    until(lambda: read_table(directory, "positions") == ends, "the projectors to reach the end")


def project_under_faults(directory: Path, seed: int, change: tuple[str, str] = NO_CHANGE) -> None:
    chance = random.Random(seed)
    model = Counter[str]()
    board = Board()
    create_events(directory)
    append_events(directory, model, chance)

    with ExitStack() as children:

        def start(work: Callable[..., None], *arguments: object) -> Forked:
            return children.enter_context(closing(Forked(work, directory, change, *arguments)))

        stalled = start(stalling_projector, board)
        until(lambda: board[HAS_STALLED], "the first owner to stall")

        for _ in range(3):
            victims = [start(dying_projector, chance.randrange(20)) for _ in range(2)]
            # Events keep arriving, so each victim reaches its fatal statement.
            while any(victim.is_running() for victim in victims):
                append_events(directory, model, chance)
            assert [victim.wait() for victim in victims] == [-signal.SIGKILL] * 2

        survivors = [start(projector), start(projector)]
        wait_until_projected(directory)
        assert read_table(directory, "balances") == model, "wrong after the kills"

        board[MAY_RESUME] = 1
        until(lambda: board[HAS_RESUMED], "the first owner to apply its old batch")
        assert read_table(directory, "balances") == model, "applied twice"

        survivors.pop().kill()
        append_events(directory, model, chance)
        wait_until_projected(directory)
        assert read_table(directory, "balances") == model
        assert stalled.is_running()


@pytest.mark.gate
def test_a_group_projects_each_event_once_under_kills_and_a_stall(tmp_path: Path, seed: int) -> None:
    project_under_faults(tmp_path, seed)


@pytest.mark.full
def test_canary_the_projection_needs_its_check_of_the_position(tmp_path: Path, seed: int) -> None:
    with pytest.raises(AssertionError, match="applied twice"):
        project_under_faults(tmp_path, seed, ("record.offset < start", "False"))


def test_a_group_rebuilds_a_deleted_projection_after_an_erasure(tmp_path: Path, seed: int) -> None:
    model = Counter[str]()
    create_events(tmp_path)
    append_events(tmp_path, model, random.Random(seed))
    with ledger(tmp_path) as bank:
        bank.run_projector(until="end")
        # These accounts include the first event of a partition, where the rebuild starts.
        for account in ACCOUNTS[:6]:
            bank.accounts.append(account, key="customer")
            del model[account]
        bank.erase("customer")
    (tmp_path / "balances.db").unlink()

    with closing(Forked(projector, tmp_path)), closing(Forked(projector, tmp_path)):
        wait_until_projected(tmp_path)

    assert read_table(tmp_path, "balances") == model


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
            bank.snapshots.append(list(bank.load(account)), key=account)
            bank.project()


def erase(bank: ModuleType) -> None:
    bank.database.execute("PRAGMA secure_delete = OFF")  # SQLite's default, which Debian changes
    bank.erase("c7")


def check_erased(bank: ModuleType, directory: Path) -> None:
    assert bank.database.execute("SELECT * FROM balances").fetchall() == [("b", STRANGERS)], "not erased"
    assert [bank.load(account)[0] for account in ("a1", "a2", "b")] == [0, 0, STRANGERS]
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
        "snapshots.delete_key(account.value)",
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
        bank.project()
        check_erased(bank, tmp_path)
