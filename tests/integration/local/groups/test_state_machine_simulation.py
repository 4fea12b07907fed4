"""Integration tests that extend `tests/unit/local/groups/test_state_machine_simulation.py`."""

import pytest

from kafkalite.local.groups.state_machine import GroupStateMachine
from tests.unit.local.groups.simulation import ViolationError
from tests.unit.local.groups.state_machine_simulation_kit import CANARIES, run_all


@pytest.mark.parametrize("name", CANARIES)
def test_a_broken_group_is_noticed(name: str) -> None:
    broken = CANARIES[name]
    handlers = {event: getattr(broken, handler.__name__) for event, handler in GroupStateMachine.HANDLERS.items()}
    with_its_handlers = type(name, (broken,), {"HANDLERS": handlers})
    with pytest.raises(ViolationError):
        run_all(with_its_handlers)
