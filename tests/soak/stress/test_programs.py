"""Random programs, compared with a model of their order: 2,000 on a file and 200 on a server, half with each API."""

from pathlib import Path

import pytest

from tests.integration.stress.programs.runner import run_programs
from tests.kit import budget

COUNTS = {"file": 1000, "server": 100}


@pytest.mark.needs("fork")
@pytest.mark.timeout(budget.seconds(600) + 600)
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
@pytest.mark.parametrize("backend", COUNTS)
def test_what_a_program_writes_is_stored_as_it_reads(backend: str, api: str, seed: int, tmp_path: Path) -> None:
    count = round(COUNTS[backend] * budget.factor())

    events = run_programs(tmp_path, backend, api, seed, count)

    print(f"{count} programs: {dict(events)}")
    assert events.keys() >= {"completed", "exception", "kill", "refusals"}
