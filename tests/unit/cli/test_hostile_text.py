"""No name, record or error can control a terminal, forge a line, or flood the log."""

import json
import logging
import re
import socket
import ssl
import struct
from pathlib import Path
from typing import Any

import pytest
import trustme

import kafkalite
from kafkalite.api.display import Preview
from kafkalite.cli import output
from kafkalite.cli.record_format import printer
from kafkalite.runtime.log import MAX_LINES, log
from kafkalite.system.log_lines import TextFormatter

HOSTILE = "a\x1b]52;\x07\x9b\x7f\u202e\u200f\u061c\r\nforged [/x] :smile:"
ROOT = Path(kafkalite.__file__).parent


def assert_harmless(text: str) -> None:
    assert "forged [/x] :smile:" in text
    assert not re.search("\x1b]|[\x07\x9b\x7f\u202e\u200f\u061c\r]|\n *forged", text), ascii(text)


@pytest.mark.real_time
@pytest.mark.parametrize("color", ["1", None])
def test_commands_escape_names_and_records(run: Any, path: Path, color: str | None) -> None:
    def check(*arguments: object) -> None:
        assert_harmless(run(*arguments, env={"FORCE_COLOR": color, "COLUMNS": "900"}).output)

    with kafkalite.connect(path) as store:
        store.topic("t").append(HOSTILE.encode())
        with store.consumer_group(HOSTILE, store.topic("t"), client_id=HOSTILE) as group:
            group.poll()
            for form in ((), ("--json",)):
                check("group", "list", path, *form)
                check("group", "describe", path, HOSTILE, *form)
    check("top", path, "--once", "--interval", "0.1")
    check("consume", path, "t", "--json")
    check("log", "dump", path, "--records", "--topic", "t")
    run("topic", "alter", path, "t", "-c", f"delete.finished={HOSTILE}")
    check("topic", "describe", path, "t")
    check("group", "delete", path, HOSTILE, "--yes")
    assert json.loads(run("consume", path, "t", "--json").stdout)["value"] == HOSTILE


def test_messages_previews_and_records_on_a_terminal_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    output.print_message(HOSTILE)
    output.print_heading(HOSTILE)
    assert_harmless("".join(capsys.readouterr()))
    assert_harmless(Preview([HOSTILE], [[HOSTILE]], HOSTILE).text())
    with kafkalite.connect(":memory:") as store:
        store.topic("t").append(data := HOSTILE.encode(), key=data, headers=[(HOSTILE, data)])
        (record,) = store.topic("t").read()
    assert_harmless(printer("%k %v %h %v{json}", escapes=True)([record], 0).decode())
    assert printer("%v")([record], 0) == data


def test_nothing_bypasses_the_functions_that_escape() -> None:
    def users(pattern: str) -> set[str]:
        return {
            module_path.name for module_path in ROOT.rglob("*.py") if re.search(pattern, module_path.read_text("utf-8"))
        }

    assert users(r"click\.s?echo|\.print\(|add_row\(") == {"output.py", "styled.py", "completion.py"}
    # `forwarded_logs` logs nothing itself. It only looks up the levels and handlers of the application's loggers.
    assert users(r'getLogger\((?!"uvicorn)') == {"log.py", "forwarded_logs.py"}


def test_the_handlers_of_an_application_get_escaped_and_short_lines(caplog: pytest.LogCaptureFixture) -> None:
    try:
        raise ValueError(HOSTILE + "\nx" * 100_000)
    except ValueError:
        log("kafkalite.sql").exception("group %s", HOSTILE + "x" * 100_000)
    for formatter in (logging.Formatter(), TextFormatter()):
        assert_harmless(text := formatter.format(caplog.records[0]))
        assert len(text) < 25_000


@pytest.mark.real_time
def test_asyncio_is_limited_only_for_the_server(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    authority = trustme.CA()
    context = ssl.create_default_context()
    pem = tmp_path / "tls.pem"
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(str(pem))
    authority.configure_trust(context)
    with kafkalite.serve(":memory:", port=0, tls_cert=pem) as server:
        for _ in range(30):
            with context.wrap_socket(
                socket.create_connection((server.host, server.port)), server_hostname="localhost"
            ) as peer:
                peer.sendall(struct.pack(">ihhih", 10, 18, 0, 1, -1) * 16)
            server._loop.call_soon_threadsafe(logging.getLogger("asyncio").warning, "of the server")
            logging.getLogger("asyncio").warning("of the application")
    assert caplog.messages.count("of the application") == 30
    assert 30 < len(caplog.messages) <= 30 + MAX_LINES
    assert not logging.getLogger("asyncio").filters


def test_many_groups_cause_few_lines(caplog: pytest.LogCaptureFixture) -> None:
    with kafkalite.connect(":memory:") as store:
        topic = store.topic("t")
        topic.append(b"old", timestamp_ms=1)
        for number in range(40):
            store.admin.alter_offsets("g" * (number + 1), {("t", 0): 0})
        topic.alter(retention_ms=1)
        store.compact()
    assert 0 < len(caplog.messages) <= MAX_LINES
