"""`OffsetTranslator` is exact within the ranges that it keeps, and never translates past the requested offset."""

from hypothesis import given
from hypothesis import strategies as st

from kafkalite.mirror.offset_map import MAX_STRETCHES, OffsetTranslator, Stretch


def test_runs_are_joined_where_both_partitions_continue() -> None:
    offsets = OffsetTranslator([Stretch(5, 0, 0)])
    offsets.add([5, 6, 7], 0)
    offsets.add([8, 10, 11], 3)  # the source has a gap
    offsets.add([12], 7)  # the copy has one
    assert offsets.stretches == [(5, 0, 4), (10, 4, 2), (12, 7, 1)]
    assert [offsets.find(offset) for offset in (0, 5, 8, 9, 10, 11, 12, 20)] == [
        *[(5, 0), (5, 0), (8, 3), (9, 4)],
        *[(10, 4), (11, 5), (12, 7), (13, 8)],
    ]


@given(st.lists(st.tuples(st.integers(1, 5), st.integers(0, 2), st.integers(0, 2)), max_size=200))
def test_find_returns_a_mapped_offset_at_or_before_the_requested_one(steps: list[tuple[int, int, int]]) -> None:
    offsets = OffsetTranslator([Stretch(0, 0, 0)])
    copies: dict[int, int] = {}
    source = target = 0
    for records, gap, other_gap in steps:
        offsets.add(range(source, source + records), target)
        copies |= dict(zip(range(source, source + records), range(target, target + records), strict=True))
        source = source + records + gap
        target = target + records + other_gap
    assert len(offsets.stretches) <= MAX_STRETCHES
    for offset in range(source):
        known, translated = offsets.find(offset)
        assert known <= offset
        assert all((copy < translated) == (original < known) for original, copy in copies.items())
