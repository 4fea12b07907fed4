"""The rules of the replication model hold in many more simulated clusters."""

from tests.kit import LONG_SECONDS
from tests.unit.network.replication.model_kit import harm, stalls


def test_rules_hold() -> None:
    assert harm("", round(300 * LONG_SECONDS)) == ""


def test_appends_resume() -> None:
    required, stalled = stalls("", round(100 * LONG_SECONDS))
    print(f"appends had to resume in {required} worlds")
    assert not stalled
