"""Commands for topics, records and groups do the same on a store and on a cluster."""

import json
import uuid
from typing import Any

import pytest
from click.testing import CliRunner

import kafkalite
from kafkalite.cli import cli
from tests.default.contract.kit import over

pytestmark = [
    over(memory="no command can name a store inside of another process"),
    pytest.mark.usefixtures("store"),
]


def run(target: str, line: str, given: str = "", exit_code: int = 0) -> str:
    """What a command prints; if it is to fail, its complaint."""
    result = CliRunner().invoke(cli, line.split(), input=given, env={"KAFKALITE_STORE": target})
    assert result.exit_code == exit_code, result.output
    return " ".join(result.stderr.split()) if exit_code else result.stdout


def rows(target: str, line: str) -> list[Any]:
    return [json.loads(one) for one in run(target, f"{line} --json").splitlines()]


def test_topics_are_created_altered_and_deleted(target: str) -> None:
    run(target, f"topic create {target} orders -p 2")
    run(target, "topic alter orders -p 3 -c retention.ms=5000000")
    assert rows(target, "topic list") == [{"topic": "orders", "partitions": 3, "records": 0}]
    assert rows(target, "topic describe orders")[0]["settings"]["retention_ms"] == 5_000_000
    assert "did you mean 'orders'?" in run(target, "consume order", exit_code=1)
    run(target, "topic delete orders")
    assert rows(target, "topic list") == []


def test_records_are_produced_consumed_and_trimmed(target: str) -> None:
    run(target, "produce orders --create -K ,", "alice,tea\nbob,pot\nalice,cup\n")
    assert run(target, "consume orders --key alice") == "tea\ncup\n"
    assert run(target, "consume orders -o -1 --follow -n 1") == "cup\n"
    run(target, "topic trim orders --before 1")
    assert run(target, "consume orders -o @-1h") == "pot\ncup\n"


def test_groups_are_moved_described_and_deleted(target: str, store: kafkalite.Store) -> None:
    name = uuid.uuid4().hex
    run(target, "produce orders --create", "tea\npot\ncup\n")
    run(target, f"group seek {name} -t orders -o 1")
    assert rows(target, f"group describe {name}")[0]["lag"] == 2
    assert name in run(target, "group list")
    run(target, f"group delete {name}")
    assert "there is no group" in run(target, f"group describe {name}", exit_code=1)
    with pytest.raises(kafkalite.GroupNotFoundError):
        store.groups(name)
