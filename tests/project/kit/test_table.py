"""A table test can fail, and names the rows that do."""

import pytest

from tests.kit.table import for_each


def test_every_failing_row_is_reported() -> None:
    @for_each([(1, 1), (1, 2), (3, 3), (0, 0)])
    def check(left: int, right: int) -> None:
        assert left == right
        if not left:
            pytest.fail("as pytest.raises does")

    with pytest.raises(BaseExceptionGroup, match="2 of 4 rows failed") as raised:
        check()
    assert [failure.__notes__ for failure in raised.value.exceptions] == [["row: (1, 2)"], ["row: (0, 0)"]]


def test_an_empty_table_fails() -> None:
    with pytest.raises(AssertionError, match="the table is empty"):
        for_each([])(lambda row: None)()
