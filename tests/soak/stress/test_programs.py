"""Random programs, compared with a model: as many as the budget allows, on a file and on a server, with each API."""

from collections import Counter
from pathlib import Path
from typing import Final

import pytest

from tests.integration.stress.programs.runner import run_programs
from tests.kit import budget

BUDGET_S: Final = 90
PROGRAMS_IN_A_ROUND: Final = {"file": 100, "server": 25}
MIN_PROGRAMS: Final = 100


@pytest.mark.needs("fork")
@pytest.mark.timeout(budget.seconds(BUDGET_S) + 600)
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
@pytest.mark.parametrize("backend", PROGRAMS_IN_A_ROUND)
def test_random_programs_agree_with_the_model(backend: str, api: str, seed: int, tmp_path: Path) -> None:
    count = PROGRAMS_IN_A_ROUND[backend]
    events = Counter[str]()

    for number in budget.rounds(BUDGET_S, at_least=MIN_PROGRAMS // count):
        first_seed = seed + number * count
        events += run_programs(tmp_path, backend, api, range(first_seed, first_seed + count))
        events["programs"] += count

    print({str(event): events[event] for event in sorted(events)})
    assert events.keys() >= {"completed", "exception", "kill", "TransactionStateError", "DeliveryError"}
