"""The rules of `model` hold. `tests/integration` shows that each of them is needed."""

from tests.unit.network.replication.model_kit import harm, stalls


def test_rules_hold() -> None:
    assert harm("", 200) == ""


def test_a_connected_majority_accepts_appends_within_a_bounded_time() -> None:
    required, stalled = stalls("", 100)
    assert required > 50
    assert stalled == 0
