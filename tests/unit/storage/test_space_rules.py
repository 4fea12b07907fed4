"""The space rules alone. The expected values are worked out from the table in the docstring of `room`."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kafkalite.backend.operation import Priority
from kafkalite.config import GIB, KIB, MIB
from kafkalite.storage.space_rules import SMALL_FILES_BYTES, Usage, may_fill_segment, room, segment_limit

SMALL = SMALL_FILES_BYTES / MIB
SIZES = st.integers(0, 64 * MIB)
USAGES = st.builds(Usage, st.just(0) | st.integers(8 * MIB, 64 * MIB), st.integers(512 * KIB, GIB), SIZES, SIZES, SIZES)


@pytest.mark.parametrize(
    ("usage_mib", "rooms_mib"),
    [
        pytest.param((0, 64, 0, 10, 0), (8 - SMALL, 8.5, 9, 9, 10), id="disk"),
        pytest.param((0, 64, 0, 10, 3), (2 - SMALL, 2.5, 3, 9, 10), id="disk with state"),
        pytest.param((16, 64, 6, 999, 0), (7.5, 8, 8.5, 8.5, 10), id="small bound"),
        pytest.param((64, 64, 54, 999, 0), (5, 6.5, 7, 7, 10), id="large bound"),
        pytest.param((64, 1, 54, 999, 0), (6, 7.5, 8, 8, 10), id="small segments"),
        pytest.param((64, 64, 54, 999, 1), (1, 4.5, 5, 7, 10), id="little state"),
        pytest.param((64, 64, 54, 999, 3), (-5, 0.5, 1, 7, 10), id="much state"),
        pytest.param((16, 64, 6, 999, 0, 0.25), (7.5, 8, 8.5, 8.5, 10), id="small index"),
        pytest.param((16, 64, 6, 999, 0, 2), (6.25, 7.75, 8.5, 8.5, 10), id="large index"),
        pytest.param((64, 64, 54, 999, 0, 2), (4.75, 6.25, 7, 7, 10), id="large index and large bound"),
        pytest.param((64, 64, 4, 10, 0), (8 - SMALL, 8.5, 9, 9, 10), id="disk below the bound"),
        pytest.param((64, 64, 64, 10, 0), (-5, -3.5, -3, -3, 0), id="at the bound"),
        pytest.param((64, 64, 65, 10, 0), (-6, 8.5, 9, 9, 10), id="over the bound"),
    ],
)
def test_room(usage_mib: tuple[int, ...], rooms_mib: tuple[float, ...]) -> None:
    usage = Usage(*(size * MIB for size in usage_mib))
    assert tuple(room(usage, priority) / MIB for priority in Priority) == rooms_mib


@given(USAGES)
def test_a_higher_priority_has_at_least_as_much_room(usage: Usage) -> None:
    for rule in (room, may_fill_segment):
        results = [rule(usage, priority) for priority in Priority]
        assert results == sorted(results)


@pytest.mark.parametrize(
    ("free_kib", "state_kib", "lowest"),
    [
        (1536, 0, Priority.COPYING),
        (1535, 0, Priority.BOOKKEEPING),
        (768, 0, Priority.BOOKKEEPING),
        (768, 1, Priority.DRAINING),
        (968, 100, Priority.BOOKKEEPING),  # the state is reserved twice
        (967, 100, Priority.DRAINING),
        (767, 0, Priority.FREEING),
    ],
)
def test_who_may_fill_a_segment_from_the_reserve(free_kib: int, state_kib: int, lowest: Priority) -> None:
    usage = Usage(0, GIB, 0, free_kib * KIB, state_kib * KIB)
    assert min(priority for priority in Priority if may_fill_segment(usage, priority)) is lowest


def test_segment_limit() -> None:
    assert segment_limit(-1, 64 * MIB, GIB) == 64 * MIB
    assert segment_limit(-1, 64 * MIB, 80 * MIB) == 10 * MIB
    assert segment_limit(64 * MIB + 999, 64 * MIB, GIB) == 2 * MIB
    assert segment_limit(8 * MIB, 64 * MIB, GIB) == 512 * KIB
