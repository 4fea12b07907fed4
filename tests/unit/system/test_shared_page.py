"""The shared page: lock holders and waiting readers, as seen through separate memory maps of the same file."""

import random
from pathlib import Path

import pytest

from kafkalite.system import locks, processes
from kafkalite.system.shared_page import ARMED_MASK, GROUPS, SIZE, Flushed, SharedPage, epoch_cell


@pytest.fixture
def pages(tmp_path: Path) -> tuple[SharedPage, SharedPage]:
    return SharedPage(tmp_path), SharedPage(tmp_path)


def test_writes_are_visible_through_another_map(pages: tuple[SharedPage, SharedPage], tmp_path: Path) -> None:
    page, other = pages
    assert (tmp_path / "page").stat().st_size == SIZE
    page.arm(16)
    assert other.disarm(16)
    assert not page.disarm(16)
    page.set_flushed(2**64 - 1, 40)
    assert other.flush_state() == (2**64 - 1, 0)
    page.set_flushed(2**64 - 1, 2)
    assert other.flushed() == (2**64 - 1, 2, 42)


def test_flush_due_time_is_cleared_when_the_flush_ends(pages: tuple[SharedPage, SharedPage]) -> None:
    page, other = pages
    page.set_flushed(7, 0)
    page.set_flush_due(2**63)
    assert other.flush_state() == (7, 2**63)
    other.set_flush_due(0)
    assert page.flush_state() == (7, 0)
    page.set_flush_due(1)
    page.set_flushed(8, 0)
    assert other.flush_state() == (8, 0)


@pytest.mark.parametrize("flushes", range(4))
@pytest.mark.parametrize("words", range(4))
def test_torn_flushed_position_falls_back_to_the_previous_one(
    pages: tuple[SharedPage, SharedPage], flushes: int, words: int
) -> None:
    page, other = pages
    page.restore_flushed(Flushed(1 << 32, 6, 0))
    for flush in range(1, flushes + 1):
        page.set_flushed(flush + 1 << 32, 0)
    before = other.flushed()
    page.flush_words = Killed(page.flush_words, words)  # type: ignore[assignment]
    with pytest.raises(Killed.Error):
        page.set_flushed(1 << 40, 0)
    after = other.flushed()
    assert after.count == before.count
    assert after.end == (before.end if words < 2 else 1 << 40)


class Killed:
    """Words of which the process writes a few and is killed."""

    class Error(BaseException):
        pass

    def __init__(self, words: memoryview, left: int) -> None:
        self._words = words
        self._left = left

    def __getitem__(self, number: int) -> int:
        return int(self._words[number])

    def __setitem__(self, number: int, word: int) -> None:
        if not self._left:
            raise self.Error
        self._left -= 1
        self._words[number] = word


def test_garbage_flushed_position_is_ignored(pages: tuple[SharedPage, SharedPage]) -> None:
    pages[0]._map[128:192] = random.Random(1).randbytes(64)
    assert pages[0].flush_state()[0] == pages[1].flushed().end == 0


def test_index_never_lowers_the_flushed_position_of_the_page(pages: tuple[SharedPage, SharedPage]) -> None:
    page, other = pages
    page.set_flush_due(1)
    page.restore_flushed(Flushed(100, 3, 50))
    assert other.flushed() == (100, 3, 50)
    assert other.flush_state() == (100, 1)
    page.set_flushed(200, 10)
    page.restore_flushed(Flushed(100, 3, 50))
    assert other.flushed() == (200, 4, 60)


def test_closed_page_returns_zeros(tmp_path: Path) -> None:
    page = SharedPage(tmp_path)
    page.set_flushed(1, 0)
    page.close()
    page.set_flush_due(1)
    page.set_flushed(1, 0)
    assert page.flush_state() == (0, 0)
    assert page.flushed() == (0, 0, 0)


def test_each_lock_has_its_own_holder_field(pages: tuple[SharedPage, SharedPage]) -> None:
    page, other = pages
    for number in range(len(locks.NAMES)):
        assert other.holder(number) is None
        page.holder_setter(number)()
        assert other.holder(number) == processes.current()
    assert other.flush_state() == (0, 0)
    assert not any(other.disarm(log_id) for log_id in range(256))


def test_disarm_finds_a_sleeper_once_and_only_for_its_log(pages: tuple[SharedPage, SharedPage]) -> None:
    page = pages[0]
    for log_id in (0, 16, 255):
        page.arm(log_id)
    page.set_flushed(5, 0)
    assert not page.disarm(17)
    assert page.disarm(16)
    assert [log_id for log_id in range(256) if page.disarm(log_id)] == [0, 255]
    assert page.holder(len(locks.NAMES) - 1) is None
    assert page.flush_state() == (5, 0)


@pytest.mark.parametrize("log_id", [0, 15, 255, 256, 2**32 - 1])
def test_any_log_has_a_byte(pages: tuple[SharedPage, SharedPage], log_id: int) -> None:
    pages[0].arm(log_id)
    assert pages[1].disarm(log_id)


def test_wake_flag_collisions_cause_only_spurious_wakeups(pages: tuple[SharedPage, SharedPage]) -> None:
    pages[0].arm(16)
    assert pages[0].disarm(16 + ARMED_MASK + 1)


def test_without_a_directory_there_is_private_memory() -> None:
    page = SharedPage(None)
    page.arm(3)
    assert not SharedPage(None).disarm(3)
    assert page.disarm(3)
    page.holder_setter(locks.WRITE)()
    assert page.holder(locks.WRITE) == processes.current()


def test_group_epochs_are_shared_and_isolated(pages: tuple[SharedPage, SharedPage]) -> None:
    page, other = pages
    assert len(page.epochs) == GROUPS
    page.epochs[0] = 1
    page.epochs[GROUPS - 1] = 2**64 - 1
    assert [at for at in range(GROUPS) if other.epochs[at]] == [0, GROUPS - 1]
    with pytest.raises(ValueError, match="format"):
        page.epochs[5] = 2**64
    assert other.flush_state() == (0, 0)
    assert other.holder(locks.WRITE) is None
    assert not any(other.disarm(log_id) for log_id in range(256))
    page.close()
    with pytest.raises(ValueError, match="released"):
        page.epochs[0]


def test_epochs_of_groups_spread_over_the_page() -> None:
    places = {epoch_cell(f"group-{number}") for number in range(5000)}
    assert places <= set(range(GROUPS))
    assert len(places) > GROUPS * 0.95
