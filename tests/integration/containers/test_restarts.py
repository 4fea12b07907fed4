"""Killed containers leave behind no files that accumulate, or that lock out another user."""

from collections.abc import Iterable
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.index.database import Index
from kafkalite.storage.journal.place import resolve
from tests.integration.containers.kit import Start
from tests.kit import budget, containers
from tests.unit.storage.kit import state_of

pytestmark = pytest.mark.needs(*containers.NEEDS)

MAX_FREE_PAGES = 64


def free_pages(index: Index) -> int:
    statistics = index.read(lambda transaction: transaction.stat())
    used_pages = sum(statistics[f"{kind}_pages"] for kind in ("branch", "leaf", "overflow"))
    return int(index.env.info()["last_pgno"] + 1 - used_pages)


def kill_when_ready(container: containers.Container) -> None:
    container.wait_for("ready")
    container.close()


@pytest.mark.parametrize("program", ["follow", "join_new_group", "acquire_job", "run_pool"])
def test_restarts_do_not_grow_the_run_directory_or_the_index(
    host_store: kafkalite.Store, start: Start, path: Path, program: str, pytestconfig: pytest.Config
) -> None:
    place = resolve(path)
    index = engine_of(host_store).index

    def restart(rounds: Iterable[int]) -> None:
        for number in rounds:
            kill_when_ready(start(program, user=1001 + number % 2))

    restart(range(2))
    entry_count = len(list(place.run.rglob("*")))
    row_count = index.row_count()
    index_bytes = place.index.stat().st_size

    restart(budget.rounds(10, at_least=10) if pytestconfig.getoption("full") else range(4))

    assert len(list(place.run.rglob("*"))) <= entry_count
    # A member that stores records adds rows. Apart from those, the index has only the pages of the last commits.
    assert free_pages(index) <= MAX_FREE_PAGES
    if program == "follow":
        assert place.index.stat().st_size == index_bytes
    if program in ("follow", "acquire_job"):
        assert index.row_count() == row_count


def test_the_file_of_a_member_that_was_killed_while_joining_is_removed(host_store: kafkalite.Store, path: Path) -> None:
    leftover = resolve(path).run / "members" / "0123456789abcde"
    leftover.touch()

    with host_store.share_group("workers", "jobs") as group:
        group.poll(0)

    assert not leftover.exists()


def test_a_restart_keeps_the_index_and_the_confirmed_positions(start: Start, path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("jobs", value=int).append_many(range(10))
    own_sysfs = "mount -t sysfs sysfs /sys"

    kill_when_ready(start("consume_until", 6, host="old", setup=own_sysfs))
    kill_when_ready(start("follow", host="new", setup=own_sysfs))

    with kafkalite.connect(path) as store, store.consumer_group("readers", "jobs") as group:
        assert [record.offset for record in group.records(until="end")] == [6, 7, 8, 9]
    assert state_of(path).era == 0


def test_a_kill_leaves_no_segment_that_another_user_cannot_open(start: Start, tmp_path: Path) -> None:
    path = tmp_path / "segments"
    kafkalite.connect(path).close()
    containers.share_with_group(tmp_path)

    kill_when_ready(start("stop_before_sharing_a_segment", user=1001, env={"STORE": path.name}))

    assert {file.stat().st_gid for file in path.iterdir()} == {containers.SHARED_GROUP}


@pytest.mark.parametrize("directory", ["run", "members"])
def test_a_kill_leaves_no_directory_that_keeps_another_user_out(start: Start, path: Path, directory: str) -> None:
    kafkalite.connect(path).close()
    containers.share_with_group(path.parent)

    kill_when_ready(start("stop_before_sharing_a_directory", directory, user=1001))

    assert start("append", user=1002).succeed() == ["appended"]
