"""The command line in real processes: with a terminal, with Ctrl-C, and with a pipe whose reader exits."""

import os
import pty
import re
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import kafkalite
from tests.integration.cli.kit import PROGRAM, environment, in_terminal


def shell(script: str, store: Path) -> subprocess.CompletedProcess[bytes]:
    """A bash script in which `kafkalite` is the program and $S the store."""
    words = " ".join(PROGRAM)
    return subprocess.run(
        ["bash", "-c", f'kafkalite() {{ {words} "$@"; }}\n{script}'],
        capture_output=True,
        env=environment(S=str(store)),
        timeout=60,
        check=False,
    )


@pytest.fixture
def many(path: Path) -> Path:
    """A store with more records than fit into a pipe."""
    with kafkalite.connect(path) as store, store.producer() as producer:
        producer.send_many(store.topic("t"), [b"%099d" % number for number in range(20_000)])
    return path


@pytest.mark.parametrize("subcommand", ["consume -s $S t", "consume -s $S t --json", "log dump $S --records"])
def test_a_closed_pipe_exits_quietly_with_141(many: Path, subcommand: str) -> None:
    done = shell(f"kafkalite {subcommand} | head -1; exit ${{PIPESTATUS[0]}}", many)
    assert done.returncode == 141
    assert done.stderr == b""
    assert done.stdout.count(b"\n") == 1


def test_short_output_into_a_closed_pipe_says_nothing_either(orders: Path) -> None:
    done = shell("kafkalite topic list $S | exec true; exit ${PIPESTATUS[0]}", orders)
    assert done.returncode in (0, 141)  # `true` may read before it ends, or not
    assert done.stderr == b""


def test_full_disk_under_the_output_is_an_error(many: Path) -> None:
    done = shell("kafkalite consume -s $S t > /dev/full", many)
    assert done.returncode == 1
    assert done.stderr == b"kafkalite: [Errno 28] No space left on device\n"


def test_produce_and_consume_are_a_pipe(path: Path) -> None:
    done = shell("seq 1 3000 | kafkalite produce -s $S t --create -q && kafkalite consume -s $S t | tail -1", path)
    assert done.returncode == 0
    assert done.stdout == b"3000\n"
    assert done.stderr == b""


def test_follower_gets_what_another_process_produces(orders: Path) -> None:
    script = """
        kafkalite consume -s $S orders -F -n 6 > $S.out & follower=$!
        echo later | kafkalite produce -s $S orders -q; wait $follower && sort $S.out
    """
    done = shell(script, orders)
    assert done.returncode == 0
    assert done.stdout.split() == [b"a", b"b", b"c", b"d", b"e", b"later"]
    assert done.stderr == b""


def test_terminal_gets_a_table_in_color_within_its_width(many: Path) -> None:
    with kafkalite.connect(many) as store:
        store.topic("a-topic-with-a-name-" + "x" * 100)
    for columns in (80, 120):
        status, shown = in_terminal("topic", "list", many, columns=columns)
        assert status == 0
        assert b"\x1b[1m" in shown
        plain = shown.replace(b"\x1b[1m", b"").replace(b"\x1b[0m", b"").decode()
        assert all(len(line) <= columns for line in plain.splitlines())
        assert "20,000" in plain


def test_no_color_is_honored(many: Path) -> None:
    _, shown = in_terminal("info", many, NO_COLOR="1")
    assert b"\x1b[3" not in shown
    _, shown = in_terminal("info", Path("/nowhere/absent.klite"), NO_COLOR="1")
    assert b"\x1b[3" not in shown


@pytest.mark.gate
def test_a_long_command_draws_a_progress_bar_and_ctrl_c_erases_it(tmp_path: Path) -> None:
    status, shown = in_terminal(
        "bench", "produce", "--num-records", 100_000_000, "--durability", "none",
        type_in=b"\x03", when=lambda seen: b"/100000000" in seen, TMPDIR=str(tmp_path),
    )  # fmt: skip
    assert status == 130
    assert b"sending" in shown
    assert shown.endswith(b"\x1b[2K")  # the bar's line is empty again
    assert b"Traceback" not in shown
    assert list(tmp_path.iterdir()) == []


def test_ctrl_c_stops_follow_without_output(orders: Path) -> None:
    status, shown = in_terminal(
        "consume", "-s", orders, "orders", "-F", "-n", "99", type_in=b"\x03", when=lambda seen: b"e\r\n" in seen
    )
    assert status == 130
    assert shown.replace(b"^C", b"").split() == [b"a", b"b", b"c", b"d", b"e"]


def test_interactive_produce_shows_how_to_finish(orders: Path) -> None:
    status, shown = in_terminal(
        "produce", orders, "orders", type_in=b"typed\n\x04", when=lambda said: b"Ctrl-D" in said
    )
    assert status == 0
    assert b"1 record (5 B) to orders" in shown


def test_ctrl_c_while_typing_keeps_what_was_typed(orders: Path) -> None:
    def is_there(_: bytes) -> bool:
        deadline = time.monotonic() + 20
        while time.monotonic() < deadline:
            with kafkalite.connect(orders) as store:
                if sum(store.topic("orders").end_offsets().values()) == 6:
                    return True
            time.sleep(0.05)
        return False

    leader, follower = pty.openpty()
    process = subprocess.Popen(
        [*PROGRAM, "produce", "-s", str(orders), "orders", "-q"], stdin=follower, stdout=subprocess.PIPE,
        stderr=subprocess.PIPE, env=environment(),
    )  # fmt: skip
    os.write(leader, b"typed\n")
    assert is_there(b"")  # committed while the next line is waited for
    process.send_signal(signal.SIGINT)
    assert process.communicate(timeout=30) == (b"", b"")
    assert process.returncode == 130
    os.close(leader)
    os.close(follower)


def test_delete_asks_in_a_terminal(orders: Path) -> None:
    status, shown = in_terminal(
        "topic", "delete", "-s", orders, "orders", type_in=b"n\n", when=lambda seen: b"[y/N]" in seen
    )
    assert status == 0
    assert b"and its 5 records?" in shown
    assert b"orders: kept" in shown


AS_NOBODY = """
import os, pwd, sys
from click.testing import CliRunner
from kafkalite.cli import cli
store, elsewhere, *arguments = sys.argv[1:]
# A first run, as root: `nobody` may not read where Python and kafkalite lie, and part of them is imported late.
CliRunner().invoke(cli, [elsewhere if word == store else word for word in arguments], input="x")
CliRunner().invoke(cli, ["info", "/nowhere.klite"])
nobody = pwd.getpwnam("nobody")
os.setgroups([]); os.setgid(nobody.pw_gid); os.setuid(nobody.pw_uid)
cli(arguments, prog_name="kafkalite")
"""


@pytest.mark.needs("root", "nobody")
def test_store_that_may_only_be_read_is_shown_and_not_written(orders: Path, open_to_all: Path) -> None:
    store = str(open_to_all / "shop.klite")
    with kafkalite.connect(store) as opened:
        opened.topic("orders").append(b"a")

    def as_nobody(*arguments: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-P", "-c", AS_NOBODY, store, str(orders), *map(str, arguments)],
            capture_output=True, text=True, env=environment(), timeout=60, check=False, input="x\n", cwd="/",
        )  # fmt: skip

    read = as_nobody("consume", "-s", store, "orders", "-n", 1)
    assert read.returncode == 0
    assert read.stdout == "a\n"
    assert read.stderr == ""
    assert as_nobody("info", store).returncode == 0
    written = as_nobody("produce", "-s", store, "orders")
    assert written.returncode == 1
    assert written.stderr.count("\n") == 1
    assert "ermission" in written.stderr or "may not be" in written.stderr


@pytest.mark.parametrize("ending", [b"\x04", b"exit\n"])
def test_sql_asks_for_queries_and_continues_after_a_wrong_one(orders: Path, ending: bytes) -> None:
    pytest.importorskip("duckdb")
    status, shown = in_terminal(
        "sql",
        orders,
        type_in=b"SELECT nothing;\nSELECT count(*) AS found\nFROM orders;\n" + ending,
        when=lambda seen: b"sql>" in seen,
    )
    assert status == 0
    plain = re.sub(rb"\x1b\[[0-9;?]*[a-z]", b"", shown).decode()
    assert "Binder Error" in plain
    assert re.search(r"found *\r\n *5 *\r\n", plain)
