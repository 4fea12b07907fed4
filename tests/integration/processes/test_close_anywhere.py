"""A signal handler closes the store before any line of a call: the call completes, or raises an expected error."""

from pathlib import Path

import pytest

from tests.integration.processes.close_anywhere_kit import Program, close_at, copy, iterate, lines_of, produce, share


@pytest.mark.parametrize(
    ("program", "function"),
    [
        (iterate, "Positions._end_delivery"),
        (iterate, "MemberFiles.create"),
        (iterate, "ProcessLock.holding"),
        (copy, "Fetcher._take"),
        (share, "Acquisitions.take"),
        (produce, "SendBuffer._move_to_queue"),
    ],
)
def test_close_at_each_line_of_one_function(tmp_path: Path, program: Program, function: str) -> None:
    path = tmp_path / "s.klite"
    lines = [line for line in lines_of(program, path) if line[1] == function]
    assert lines

    for line in lines:
        close_at(program, path, line)
