"""The rules of the replication model hold in many more simulated clusters."""

from tests.kit import budget
from tests.unit.network.replication.model_kit import harm, stalls


def test_rules_hold(seed: int) -> None:
    for number in budget.rounds(15, at_least=200):
        assert harm("", 1, first_seed=seed + number) == ""


def test_appends_resume(seed: int) -> None:
    required_total = 0
    for number in budget.rounds(10, at_least=100):
        required, stalled = stalls("", 1, first_seed=seed + number)
        assert not stalled, f"in the world of seed {seed + number}"
        required_total += required

    print(f"appends had to resume in {required_total} worlds")
    assert required_total > 0
