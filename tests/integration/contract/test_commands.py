"""Integration tests that extend `tests/unit/contract/test_commands.py`."""

import uuid
from pathlib import Path

import pytest

from tests.integration.workers import worker_handlers as handlers
from tests.unit.contract.commands_kit import rows, run
from tests.unit.contract.kit import blocking_only, over

pytestmark = [
    over(memory="no command can name a store inside of another process"),
    blocking_only("the command line has one API"),
    pytest.mark.usefixtures("store"),
]


@pytest.mark.full
def test_dead_letters_of_workers_are_sent_again(target: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))
    options = f"-g {uuid.uuid4().hex} -t jobs --retries 0 --dead-letter failed --burst"
    run(target, "topic create jobs failed")
    run(target, "produce jobs", "a\nbad\nc\n")
    run(target, f"work {handlers.__name__}:fail_at_bad {options}")

    assert rows(target, "resend failed --error KeyError") == []  # the handler raised a ValueError
    assert [letter["offset"] for letter in rows(target, "resend failed --error ValueError --dry-run")] == [0]

    assert rows(target, "resend failed") == [{"topic": "jobs", "records": 1}]
    assert rows(target, "resend failed") == []  # a letter is resent only once

    run(target, f"work {handlers.__name__}:handle {options}")
    assert handlers.values("handled") == ["a", "c", "bad"]
