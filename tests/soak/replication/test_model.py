"""The rules of the replication model hold in many more simulated clusters."""

from tests.default.replication.test_model import harm
from tests.kit import LONG_SECONDS


def test_rules_hold() -> None:
    assert harm("", round(300 * LONG_SECONDS)) == ""
