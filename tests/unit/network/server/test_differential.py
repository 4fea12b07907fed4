"""The server responds as Apache Kafka did; see `tests.kit.differential`.

`tests/integration` has the longer scenarios.
"""

import pytest

from tests.kit.differential import suite


@pytest.mark.parametrize("name", [name for name in suite.SCENARIOS if name not in suite.LONG])
def test_the_responses_are_kafkas(name: str) -> None:
    suite.check_kafkalite(name)
