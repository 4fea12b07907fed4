"""The commands print and parse keys and values in the formats that a topic records."""

import json
from pathlib import Path
from typing import Any
from uuid import UUID

import pytest

import kafkalite
from tests.unit.cli.conftest import Run

EXAMPLES = [
    (int, 4711, "4711"),
    (int, 2**24, "16777216"),  # its bytes start like schema id 1
    (UUID, UUID(int=10), "00000000-0000-0000-0000-00000000000a"),
    (kafkalite.JSON, {"id": 1}, '{"id":1}'),
    (kafkalite.MSGPACK, {"id": 1}, '{"id":1}'),
    (kafkalite.MSGPACK, 49, "49"),  # its byte is the text "1"
]


@pytest.fixture
def cents(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        store.topic("cents", key=int, value=int, key_index=True).append(4711, key=7)
    return path


@pytest.mark.parametrize(("tp", "value", "text"), EXAMPLES)
def test_text_is_converted_both_ways(run: Run, path: Path, tp: Any, value: Any, text: str) -> None:
    with kafkalite.connect(path) as store:
        topic = store.topic("t", key=tp, value=tp)
        topic.append(value, key=value)

        printed = run("consume", path, "t", "--key", text, "-f", r"%k %v\n").stdout
        run("produce", path, "t", "--json", input=run("consume", path, "t", "--json", "--raw").stdout)
        run("produce", path, "t", "-K", " ", input=printed)

        assert printed == f"{text} {text}\n"
        assert [record.value for record in topic.read(key=value)] == [value] * 3


def test_consume_decodes_unless_it_is_asked_for_bytes(run: Run, cents: Path) -> None:
    assert run("consume", cents, "cents").stdout == "4711\n"
    assert json.loads(run("consume", cents, "cents", "--json").stdout)["value_decoded"] == 4711
    assert run("consume", cents, "cents", "--raw").stdout_bytes == b"\0\0\0\0\0\0\x12\x67\n"
    assert run("consume", cents, "cents", "-f", "%v{hex}").stdout == "0000000000001267"


def test_produce_refuses_other_text_but_not_bytes(run: Run, cents: Path) -> None:
    refused = run("produce", cents, "cents", input="tea\n")
    run("produce", cents, "cents", "-f", "%v{hex}", input="6869\n")
    consumed = run("consume", cents, "cents")

    assert refused.exit_code == 1
    assert "topic.alter(value_format='bytes')" in refused.stderr
    assert consumed.stdout == "4711\nhi\n"
    assert "offset 1 cannot be decoded" in consumed.stderr


def test_delete_key_finds_an_integer(run: Run, cents: Path) -> None:
    assert run("topic", "delete-key", cents, "cents", "--key", "7").stdout == "cents: 1 record deleted\n"


def test_scheduled_records_are_decoded(run: Run, cents: Path) -> None:
    run("produce", cents, "cents", "--delay", "1h", input="-123456\n")

    assert "-123456" in run("topic", "scheduled", cents, "cents").stdout
    assert json.loads(run("topic", "scheduled", cents, "cents", "--json").stdout)["value_decoded"] == -123456


def test_dead_letters_keep_the_formats_of_their_source(run: Run, cents: Path) -> None:
    with kafkalite.connect(cents) as store:
        letters = store.topic("failed", value=str)
        unreadable = store.topic("cents", value=dict)
        with store.consumer_group("g", unreadable, on_error="dead_letter", dead_letter=letters) as group:
            list(group.records(until="end"))

    listed = run("resend", cents, "failed", "--key", "7", "--dry-run", "--json").stdout
    run("resend", cents, "failed", "--key", "7")

    assert json.loads(listed)["value"] == "4711"
    assert run("consume", cents, "cents").stdout == "4711\n4711\n"


def test_a_repartition_and_a_backup_keep_the_formats(run: Run, cents: Path, tmp_path: Path) -> None:
    kafkalite.repartition(cents, "cents", 3)
    run("backup", cents, tmp_path / "copy.klite")

    assert run("consume", tmp_path / "copy.klite", "cents", "--key", "7").stdout == "4711\n"


def test_a_key_in_an_argument_may_be_any_bytes(run, path):
    argument = b"\xff\xfe".decode(errors="surrogateescape")  # as Python decodes a command line
    run("produce", path, "t", "--create", "--key", argument, input="found\n")
    run("produce", path, "t", "--key", "other", input="not found\n")

    assert run("consume", path, "t", "--key", argument, "-f", r"%k{hex} %v\n").stdout == "fffe found\n"
