"""The whole demo, end to end on a slice of the data, in a separate process as a user runs it."""

import contextlib
import os
import pty
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import kafkalite
from examples.flights.flights import read_flights

HOME = Path(kafkalite.__file__).parent.parent
SMALL = ("--limit", "1500")


@pytest.fixture
def temporary(tmp_path: Path) -> Path:
    """Where the demo's temporary files go."""
    path = tmp_path / "temporary"
    path.mkdir()
    return path


def environment(temporary: Path, **variables: str) -> dict[str, str]:
    kept = {
        name: value
        for name, value in os.environ.items()
        if name not in {"KAFKALITE_FLIGHTS", "COLUMNS", "FORCE_COLOR", "NO_COLOR", "TERM"}
    }
    return {**kept, "PYTHONPATH": str(HOME), "TMPDIR": str(temporary), "TERM": "xterm-256color", **variables}


def demo(temporary: Path, *arguments: object, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-P", "-m", "examples.flights", *map(str, arguments)],
        capture_output=True,
        text=True,
        env=environment(temporary, **variables),
        timeout=120,
        check=False,
    )


def test_demo_shows_all_its_parts_and_leaves_nothing(temporary: Path) -> None:
    done = demo(temporary, *SMALL)

    assert done.returncode == 0
    assert done.stderr == ""
    for expected in (
        "1. A topic, a producer and a consumer group",
        "Lost: 0.",
        "ok  one process was killed",
        "ok  the counts of distinct flights match the file",
        "2. Event store",
        "ok  a writer that missed the last event is refused",
        "3. Tasks",
        "after a simulated error: 1.",
        "killed in the middle of the task: 1.",
        "ok  each canceled flight has exactly one notice",
        "4. Live stream",
        "05:15  UA 1545 to IAH",
        "5. SQL",
        "The query read 1,500 events",
        "UA United Air Lines",
        "6. Stream processing",
        "ok  each day has one result",
        "7. A Kafka client",
        "ok  the client's records match the file",
        "the store was removed",
    ):
        assert expected in done.stdout
    assert "WRONG" not in done.stdout
    assert list(temporary.iterdir()) == []


@pytest.mark.full
def test_piped_demo_is_plain_text_within_80_columns(temporary: Path) -> None:
    lines = demo(temporary, *SMALL).stdout.splitlines()
    assert not any("\x1b" in line or "\r" in line for line in lines)
    assert [line for line in lines if len(line) > 80 and str(temporary) not in line] == []


@pytest.mark.full
def test_named_store_stays_and_holds_the_flights(temporary: Path, tmp_path: Path) -> None:
    path = tmp_path / "kept.klite"
    done = demo(temporary, *SMALL, "--store", path)
    assert done.returncode == 0, done.stderr
    assert f"kept at {path}" in " ".join(done.stdout.split())
    assert list(temporary.iterdir()) == []
    with kafkalite.connect(path, create=False) as store:
        assert sum(store.topic("events").end_offsets().values()) == 1500
        assert sorted(record.value for record in store.topic("notices", value=int).read()) == [838, 839, 840, 841]
        assert store.check().ok


@pytest.mark.full
def test_keep_leaves_the_temporary_store(temporary: Path) -> None:
    assert demo(temporary, *SMALL, "--keep").returncode == 0
    (workshop,) = temporary.iterdir()
    with kafkalite.connect(workshop / "flights.klite", create=False) as store:
        assert store.check().ok


def test_existing_store_is_refused_and_untouched(temporary: Path, tmp_path: Path) -> None:
    path = tmp_path / "mine.klite"
    path.write_bytes(b"precious")
    done = demo(temporary, *SMALL, "--store", path)
    assert done.returncode == 1
    assert done.stdout == ""
    assert done.stderr.startswith(f"flights: {path} exists")
    assert done.stderr.count("\n") == 1
    assert path.read_bytes() == b"precious"
    assert list(temporary.iterdir()) == []


@pytest.mark.full
def test_data_comes_from_the_option_or_the_environment(temporary: Path, tmp_path: Path) -> None:
    path = tmp_path / "some.csv"
    rows = read_flights(limit=40).rows
    header = b"year,month,day,dep_time,sched_dep_time,dep_delay,arr_time,sched_arr_time,arr_delay,carrier,flight,"
    header += b"tailnum,origin,dest,air_time,distance,hour,minute,time_hour\n"
    path.write_bytes(header + b"".join(row.line + b"\n" for row in rows))
    by_option = demo(temporary, "--data", path)
    by_environment = demo(temporary, KAFKALITE_FLIGHTS=str(path))
    for done in (by_option, by_environment):
        assert done.returncode == 0, done.stderr
        assert "some.csv: 40 departures" in done.stdout


def test_missing_data_is_a_usage_error_and_invalid_data_a_one_line_error(temporary: Path, tmp_path: Path) -> None:
    assert demo(temporary, "--data", tmp_path / "absent").returncode == 2
    strange = tmp_path / "strange.csv"
    strange.write_text("a,b\n1,2\n")
    done = demo(temporary, "--data", strange)
    assert done.returncode == 1
    assert done.stdout == ""
    assert done.stderr.startswith(f"flights: {strange} ")
    assert "first line" in done.stderr
    assert done.stderr.count("\n") == 1


def test_data_without_lines_is_refused(temporary: Path, tmp_path: Path) -> None:
    header = (tmp_path / "header.csv").resolve()
    header.write_bytes(
        b"year,month,day,dep_time,sched_dep_time,dep_delay,arr_time,sched_arr_time,arr_delay,carrier,"
        b"flight,tailnum,origin,dest,air_time,distance,hour,minute,time_hour\n"
    )
    done = demo(temporary, "--data", header)
    assert done.returncode == 1
    assert "holds no flights" in done.stderr


@pytest.mark.parametrize("after", ["UA 1545 to IAH", "expected_key_offset=last", "27,004 departures"])
def test_ctrl_c_exits_with_130_and_leaves_no_output_files_or_children(temporary: Path, after: str) -> None:
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "examples.flights"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        env=environment(temporary),
    )
    assert any(after in line for line in process.stdout)
    process.send_signal(signal.SIGINT)
    _, stderr = process.communicate(timeout=60)
    assert process.returncode == 130
    assert stderr == ""
    assert list(temporary.iterdir()) == []
    deadline = time.monotonic() + 30  # one interrupted while it was being started ends by itself
    while processes_naming(temporary):
        assert time.monotonic() < deadline
        time.sleep(0.05)


def processes_naming(path: Path) -> list[str]:
    """The processes of this machine whose command line names `path`."""
    commands = []
    for entry in Path("/proc").glob("[0-9]*/cmdline"):
        with contextlib.suppress(OSError):  # it ended while we looked
            commands.append(entry.read_bytes())
    return [command.decode() for command in commands if str(path).encode() in command]


@pytest.mark.full
def test_terminal_gets_color_and_a_progress_bar(temporary: Path) -> None:
    leader, follower = pty.openpty()
    with subprocess.Popen(
        [sys.executable, "-P", "-m", "examples.flights", *SMALL],
        stdout=follower,
        stderr=follower,
        stdin=follower,
        env=environment(temporary, COLUMNS="80"),
    ) as process:
        os.close(follower)
        shown = b""
        while chunk := read_terminal(leader):
            shown += chunk
    os.close(leader)
    assert process.returncode == 0
    assert b"\x1b[" in shown
    assert b"1500/1500" in shown


def read_terminal(leader: int) -> bytes:
    """What the program wrote next; nothing once it has ended (Linux says EIO then)."""
    try:
        return os.read(leader, 65536)
    except OSError:
        return b""
