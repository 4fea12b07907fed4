"""A few random programs, compared with a model of their order. `tests/soak/stress` runs thousands."""

from pathlib import Path

import pytest

from tests.integration.stress.programs.runner import run_programs


@pytest.mark.gate
@pytest.mark.needs("fork")
def test_what_a_program_writes_is_stored_as_it_reads(seed: int, tmp_path: Path) -> None:
    for api in ("blocking", "asyncio"):
        run_programs(tmp_path, "file", api, seed, count=20)
