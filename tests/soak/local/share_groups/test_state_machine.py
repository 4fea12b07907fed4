"""Soak tests that extend `tests/unit/local/share_groups/test_state_machine.py`."""

from tests.kit import budget
from tests.unit.local.share_groups.state_machine_kit import simulate


def test_no_record_is_lost_or_acquired_twice_or_delivered_too_often_with_many_seeds(seed: int) -> None:
    for number in budget.rounds(5, at_least=10):
        simulate(seed + number, 400, loses_locks=bool(number % 2))
