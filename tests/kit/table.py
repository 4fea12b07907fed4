"""One test for a whole table: a rule that holds for 50 rows is one test, not 50."""

from collections.abc import Callable, Iterable
from typing import Any

import pytest


def for_each(rows: Iterable[Any]) -> Callable[[Callable[..., None]], Callable[[], None]]:
    """Turn a check of one row into a test of all rows, which reports every row that fails.

    A row is passed as the only argument, or unpacked if the check takes several. The check cannot use fixtures.
    """
    table = list(rows)

    def decorate(check: Callable[..., None]) -> Callable[[], None]:
        def test() -> None:
            assert table, "the table is empty"

            failures: list[BaseException] = []
            for row in table:
                try:
                    if check.__code__.co_argcount > 1:
                        check(*row)
                    else:
                        check(row)
                except (Exception, pytest.fail.Exception) as failure:
                    failure.add_note(f"row: {row!r:.200}")
                    failures.append(failure)

            if failures:
                raise BaseExceptionGroup(f"{len(failures)} of {len(table)} rows failed", failures)

        # With `functools.wraps`, pytest would see the check's parameters, and take them for fixtures.
        test.__name__ = check.__name__
        test.__doc__ = check.__doc__
        return test

    return decorate


def check_each(rows: Iterable[Any], check: Callable[..., None]) -> None:
    """Run a check on all rows now, as `for_each` does. Use this inside a test whose check needs its fixtures."""
    test = for_each(rows)(check)
    test()
