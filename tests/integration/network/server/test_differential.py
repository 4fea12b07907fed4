"""The longer scenarios of `tests.kit.differential`: each request in the remaining states."""

import pytest

from tests.kit.differential import suite


@pytest.mark.parametrize("name", suite.LONG)
def test_the_responses_are_kafkas(name: str) -> None:
    suite.check_kafkalite(name)
