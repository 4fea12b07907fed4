"""Every example runs from any directory, needs only kafkalite, and leaves no files behind."""

import ast
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite

HOME = Path(kafkalite.__file__).parent.parent
EXAMPLES = Path(__file__).parents[3] / "examples"

WARNINGS = {"work_queue": r"share group 'workers' archived 1 record .* a copy is in the dead letter topic\n"}
"""All that an example prints on stderr. The others print nothing there."""
EXPECTED = {
    "asyncio_events": [
        r"^requests answered: 200\neach of 10 watchers saw: \{200\}\nall processed: True\n",
        r"bills sent: 200 each once: True\ncheck: clean\n$",
    ],
    "backup": [
        r"^a backup: monday.klite of \d+ segment\(s\)\noverwriting it: refused\n",
        r"restored completely: True\ncheck: clean\n$",
    ],
    "exactly_once": [r"^workers killed: 3\npayments booked: 40 more than once: 0\ncheck: clean\n$"],
    "quick_start": [
        r"order 1 is record 0 of partition [012]",
        r"alice ordered 1 for 42\.0\n(.*\n)*?alice ordered 3 for 12\.0",
        r"bob ordered 2 for 7\.5",
        r"total: 61\.5",
    ],
    "event_store": [
        r"withdrawing 80: done",
        r"withdrawing 80: the last event is 3, not 1; retrying\n(.*\n)*?withdrawing 80: refused, the balance is 20",
        r"0: a1 Deposited\(amount=60\)\n1: a1 Deposited\(amount=40\)\n2: b2 Deposited\(amount=7\)\n3: a1 Withdrawn",
        r"\(amount=80\)\nbalances: \[\('a1', 20\), \('b2', 7\)\]\noffsets after erasing b2: \[0, 1, 3\]\n$",
    ],
    "replay": [
        r"everything: 48",
        r"from offset 40: 8",
        r"from a time: 24 starting at offset 24",
        r"between two times: 10",
        r"the last six hours: [67]\n",
        r"the last three: \[\d+\.\d+, \d+\.\d+, \d+\.\d+\]",
    ],
    "tail_f": [r"line 0, from before  \(\d+ ms .*\n" + "".join(rf"line {n}  .*\n" for n in range(1, 6)) + "bye  "],
    "work_queue": [
        r"^killed: 1\njobs done: 59 without the broken one: True\n",
        r"dead letter: job 13 after 3 deliveries\ncheck: clean\n$",
    ],
    "worker_pool": [
        r"^resized: 38 without the two: True\n",
        r"dead letter: picture 7, .* 2 times.*ValueError: not a picture\n",
        r"dead letter: picture 13, which killed its worker 3 times\ncheck: clean\n$",
    ],
    "several_processes": [
        r"(a reader got 6000 records, .*: \{'writer 0': 2000, 'writer 1': 2000, 'writer 2': 2000\}\n){2}",
        r"records in the topic: 6000\ncheck: clean",
    ],
}


POSIX_ONLY = re.compile(
    r"signal\.(SIG(?!INT$|TERM$|_)\w+|alarm|pause|setitimer|pthread_\w+)"
    r"|os\.(fork\w*|kill|killpg|getppid|[gs]et(pgid|pgrp|sid|e?[ug]id)|wait[34]?|mkfifo|p(read|write)v?|fdatasync|uname)"
    r"|(fcntl|grp|pty|pwd|resource|termios)(\..+)?|socket\.AF_UNIX|.*\.(add_signal_handler|send_signal)"
    r"|(pass_fds|preexec_fn|process_group|start_new_session)=|'(fork|forkserver|/(dev|proc|tmp)(/.*)?)'"
)
"""What Windows lacks, or does differently."""


def posix_only(source: str) -> list[str]:
    names = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Attribute() | ast.Constant():
                names.append(ast.unparse(node))
            case ast.Import():
                names += [alias.name for alias in node.names]
            case ast.ImportFrom():
                names += [f"{node.module}.{alias.name}" for alias in node.names]
            case ast.keyword():
                names.append(f"{node.arg}=")
    return [name for name in names if POSIX_ONLY.fullmatch(name)]


def run(name: str, directory: Path) -> subprocess.CompletedProcess[str]:
    (directory / "temporary").mkdir()
    return subprocess.run(
        [sys.executable, EXAMPLES / f"{name}.py"],
        capture_output=True,
        text=True,
        cwd=directory,
        env={**os.environ, "PYTHONPATH": str(HOME), "TMPDIR": str(directory / "temporary")},
        timeout=120,
        check=False,
    )


@pytest.mark.parametrize("name", EXPECTED)
def test_example_prints_what_it_shows_and_leaves_nothing(name: str, tmp_path: Path) -> None:
    done = run(name, tmp_path)
    assert done.returncode == 0
    assert re.fullmatch(WARNINGS.get(name, ""), done.stderr)
    for pattern in EXPECTED[name]:
        assert re.search(pattern, done.stdout), f"{pattern!r} is not in:\n{done.stdout}"
    assert [path.name for path in tmp_path.rglob("*")] == ["temporary"]


def test_no_example_uses_what_windows_lacks() -> None:
    posix_uses = {path: posix_only(path.read_text(encoding="utf-8")) for path in EXAMPLES.rglob("*.py")}
    assert len(posix_uses) > len(EXPECTED)
    assert {path: names for path, names in posix_uses.items() if names} == {}


def test_canary_posix_only_code_is_found() -> None:
    lines = ["signal.SIGKILL", "from os import fork", "import fcntl", "get_context('fork')", "Popen(pass_fds=[3])"]
    assert [line for line in lines if not posix_only(line)] == []
    assert posix_only("signal.signal(signal.SIGINT, signal.SIG_IGN); process.kill()") == []


def test_every_example_is_tested() -> None:
    assert {path.stem for path in EXAMPLES.glob("*.py")} == set(EXPECTED)


@pytest.mark.parametrize("name", EXPECTED)
def test_example_imports_only_the_public_api(name: str) -> None:
    imported = re.findall(r"^\s*(?:from|import) (kafkalite[\w.]*)", (EXAMPLES / f"{name}.py").read_text(), re.MULTILINE)
    assert set(imported) <= {"kafkalite", "kafkalite.aio", "kafkalite.errors"}
    assert imported
