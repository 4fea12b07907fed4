"""Runs a user's tests with the pytest plugin."""

import pytest


def outcomes(pytester: pytest.Pytester, code: str) -> tuple[dict[str, int], str]:
    """What became of the tests in `code`, and what was printed."""
    pytester.makepyfile(code)
    # In a checkout, kafkalite.egg-info lists the package `tests`, which pytest would warn that it cannot rewrite.
    done = pytester.runpytest_inprocess("-p", "no:cacheprovider", "-p", "no:xdist", "--assert=plain")
    return done.parseoutcomes(), str(done.stdout)
