"""`kafkalite sql` in a real terminal, and with signals."""

import contextlib
import fcntl
import os
import pty
import re
import signal
import struct
import subprocess
import termios
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from tests.integration.cli.kit import PROGRAM, environment, in_terminal, read_terminal
from tests.kit.manual_clock import until

pytest.importorskip("duckdb")

ESCAPES = re.compile(r"\x1b\[[0-9;?]*[ ]?[A-Za-z]")
PROMPTING = "\x1b[?2004h"
"""prompt_toolkit enables bracketed paste when it starts to read a statement."""
ENDLESS = "SELECT sum(a.range * b.range) FROM range(10000000) a, range(10000000) b"
LARGE = "SELECT * FROM orders WHERE amount > 1000 EMIT CHANGES"


@pytest.fixture
def shop(path: Path) -> Path:
    with kafkalite.connect(path) as store:
        store.topic("orders", value=kafkalite.JSON).append({"item": "teapot", "amount": 1500})
    return path


class Terminal:
    def __init__(self, leader: int) -> None:
        self._leader = leader
        self._unread = b""

    def type(self, keys: str, expected: str) -> str:
        """Type keys, and return the output up to the expected text, without escape sequences."""
        os.write(self._leader, keys.encode())
        while expected.encode() not in self._unread:
            chunk = read_terminal(self._leader)
            assert chunk, self._unread
            self._unread += chunk
        shown, _, self._unread = self._unread.partition(expected.encode())
        return ESCAPES.sub("", shown.decode())


@contextlib.contextmanager
def shell(store: Path) -> Iterator[Terminal]:
    """Start a shell. At the end, Ctrl-D must quit it with status 0."""
    leader, follower = pty.openpty()
    fcntl.ioctl(follower, termios.TIOCSWINSZ, struct.pack("HHHH", 40, 80, 0, 0))
    with subprocess.Popen(
        [*PROGRAM, "sql", store], stdin=follower, stdout=follower, stderr=follower, start_new_session=True,
        env=environment(XDG_STATE_HOME=str(store.parent), PROMPT_TOOLKIT_NO_CPR="1"),
        preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),  # noqa: PLW1509  (no threads in this process)
    ) as process:  # fmt: skip
        os.close(follower)
        try:
            terminal = Terminal(leader)
            terminal.type("", PROMPTING)
            yield terminal
            os.write(leader, b"\x04")
            while read_terminal(leader):
                pass
            assert process.wait(60) == 0
        finally:
            process.kill()
            os.close(leader)


def test_completion_cancellation_and_history(shop: Path) -> None:
    with shell(shop) as terminal:
        terminal.type("SELECT 'never\r", "...>")
        terminal.type("\x03", PROMPTING)
        terminal.type(f"SELECT 6 * 7; {ENDLESS};\r", "1 row")
        terminal.type("\x03", PROMPTING)
        terminal.type(f"{LARGE};\r", "teapot")
        assert "canceled" in terminal.type("\x03", PROMPTING)
        terminal.type("SELECT amo\t", "unt")
        terminal.type("\rFROM ord\t", "ers")
        assert re.search(r"amount\s+1500\s+1 row", terminal.type(";\r", PROMPTING))
    with shell(shop) as terminal:
        terminal.type("\x1b[A", "orders")
        assert re.search(r"amount\s+1500\s+1 row", terminal.type("\r", PROMPTING))


def test_a_single_query_fits_a_narrow_terminal(shop: Path) -> None:
    status, shown = in_terminal("sql", shop, f"SELECT {2**100} AS large, chr(27) || 'c', * FROM orders", columns=34)
    lines = ESCAPES.sub("", shown.decode()).splitlines()
    assert status == 0
    assert max(map(len, lines)) == 34
    assert f"  {2**100}" in lines
    assert b"\x1bc" not in shown


@contextlib.contextmanager
def started(*arguments: object) -> Iterator[subprocess.Popen[str]]:
    """Start a command whose standard input is a pipe that stays open and idle."""
    pipe = subprocess.PIPE
    command = [*PROGRAM, *map(str, arguments)]
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, env=environment()) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize(("number", "status"), [(signal.SIGINT, 130), (signal.SIGTERM, 143)])
def test_an_interrupted_export_leaves_no_file(shop: Path, tmp_path: Path, number: int, status: int) -> None:
    directory = tmp_path / "out"
    directory.mkdir()
    with started("sql", shop, "FROM range(1000000000000)", "--output", directory / "numbers.csv") as process:
        until(lambda: any(file.stat().st_size for file in directory.iterdir()))
        process.send_signal(number)
        assert process.wait(60) == status
        assert list(directory.iterdir()) == []


@pytest.mark.parametrize(
    ("arguments", "number", "status"),
    [
        (["sql", "--run"], signal.SIGTERM, 0),
        (["sql", "--run"], signal.SIGINT, 130),
        (["serve", "--sql", "--port", "0"], signal.SIGTERM, 0),
        (["sql", f"INSERT INTO large {LARGE}"], signal.SIGTERM, 0),
    ],
)
def test_a_service_routes_records_until_a_signal(shop: Path, arguments: list[str], number: int, status: int) -> None:
    command, *options = arguments
    with kafkalite.connect(shop) as store, started(command, shop, *options) as process:
        if options[0].startswith("--"):
            store.sql(f"CREATE STREAM large AS {LARGE}")
        store.topic("orders", value=kafkalite.JSON).append({"item": "kettle", "amount": 2000})
        until(lambda: "large" in store.topics() and len(list(store.topic("large").read())) == 2)
        process.send_signal(number)
        assert process.wait(60) == status
        assert process.stderr is not None
        log = process.stderr.read()
        assert "Traceback" not in log
        assert "large" in log or not options[0].startswith("--")


@pytest.mark.full
def test_a_service_stops_while_its_server_does_not_answer(shop: Path) -> None:
    with kafkalite.connect(shop) as store, kafkalite.serve(store, port=0) as server:
        store.sql(f"CREATE STREAM large AS {LARGE}")
        with started("sql", f"kafka://127.0.0.1:{server.port}", "--run") as process:
            until(lambda: len(list(store.topic("large").read())) == 1)
            server.close()
            process.terminate()
            assert process.wait(30) in (0, 143)


def test_run_reads_a_script_from_a_file(shop: Path, tmp_path: Path) -> None:
    script = tmp_path / "queries.sql"
    script.write_text(f"CREATE STREAM large AS {LARGE};")
    with script.open() as file:
        command = [*PROGRAM, "sql", shop, "--run", "--once"]
        subprocess.run(command, stdin=file, capture_output=True, env=environment(), timeout=120, check=True)
    with kafkalite.connect(shop) as store:
        assert len(list(store.topic("large").read())) == 1
