"""Soak tests that extend `tests/project/test_benchmarks.py`."""

import contextlib
import sys
from pathlib import Path

import pytest

import kafkalite
from tests.benchmarks import jobs, large, ledger, overview, pipelines, queues, replicas, report, summary
from tests.benchmarks.wide import __main__ as wide

pytestmark = pytest.mark.release


@pytest.fixture(autouse=True)
def markdown_output(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tables are printed as Markdown, because rich would wrap their lines."""
    monkeypatch.setitem(sys.modules, "rich.console", None)


@pytest.mark.needs("etcd")
def test_three_hosts_are_measured_and_leave_no_process_behind(tmp_path: Path) -> None:
    metrics = replicas.measure(replicas.OWN, tmp_path, records=100, kills=1)
    assert set(metrics) == set(replicas.ROWS)
    assert not replicas.processes_of(tmp_path)
    for name in replicas.NAMES:
        with kafkalite.connect(tmp_path / name, create=False) as store:
            assert store.check().ok


@pytest.mark.parametrize("django", [pytest.param(False, marks=pytest.mark.needs("redis-server")), True])
def test_job_queues_are_measured_and_leave_no_process_behind(
    tmp_path: Path, django: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    measured = queues.DJANGO_QUEUES if django else queues.QUEUES
    sizes = ["--rounds", "1", "--backlog", "20", "--samples", "5", *["--django"] * django]
    assert jobs.main([*sizes, "--directory", str(tmp_path)]) == 0
    shown = capsys.readouterr().out
    assert "backlog of 20 jobs" in shown
    assert [queue.name for queue in measured if f" {queue.name} |" not in shown] == []
    assert shown.count("jobs/s") == shown.count(" ms |") == 4 * len(measured)
    assert not list(tmp_path.iterdir())
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # it has exited, or belongs to another user
            assert not (process / "cwd").readlink().is_relative_to(tmp_path)


@pytest.mark.parametrize("target", ["file", "server"])
def test_pipelines_are_measured(target: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    sizes = ["--rounds", "1", "--records", "500", "--only", target]

    assert pipelines.main([*sizes, "--directory", str(tmp_path)]) == 0

    shown = capsys.readouterr().out
    assert shown.count("transactional pool") == 2
    assert shown.count("32 calls") == 4
    assert not list(tmp_path.iterdir())


@pytest.mark.needs("sqlite3", "jq")
def test_every_row_of_wide_agrees_with_its_peer(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"{wide.MARK}\n{report.END}\n", "utf-8")

    assert wide.main(["--scale", "0.1", "--directory", str(tmp_path), "--markdown", str(page)]) == 0

    assert row_names(page, wide.MARK)[2:] == row_names(summary.PAGE, wide.MARK)[2:]
    assert list(tmp_path.iterdir()) == [page]


@pytest.mark.needs("redis-server", "java", "mvn", "gcc")
def test_the_overview_is_measured_and_leaves_no_process_behind(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"{overview.MARK}\n{report.END}\n", "utf-8")

    assert overview.main(["--quick", "--directory", str(tmp_path), "--markdown", str(page)]) == 0

    text = page.read_text("utf-8")
    measured_systems = [list(row.cells) for row in summary.read_rows(text)]
    assert measured_systems == [[system.name for system in row.systems] for row in overview.ROWS]
    assert len(summary.read_rows(text, delayed=True)) == len(overview.SLOW_DISK.rows)
    assert overview.QUICK_NOTE in text
    assert list(tmp_path.iterdir()) == [page]
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # It has exited, or belongs to another user.
            assert not (process / "cwd").readlink().is_relative_to(tmp_path)


@pytest.mark.parametrize(("numbers", "problem"), [((0, 2), r"not run: \[1\]"), ((0, 1, 1, 2), r"than once: \[1\]")])
def test_a_lost_or_repeated_job_fails_the_benchmark(numbers: tuple[int, ...], problem: str) -> None:
    with pytest.raises(RuntimeError, match=problem):
        jobs.start_times([(number, 0) for number in numbers], 3)


def row_names(page: Path, mark: str) -> list[str]:
    section = page.read_text("utf-8").partition(mark)[2].partition(report.END)[0]
    return [line.split("|")[1].strip() for line in section.splitlines() if line.startswith("|")]


def test_the_ledger_agrees_with_sqlite(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"{ledger.MARK}\n{report.END}\n", "utf-8")

    assert ledger.main(["--events", "100000", "--directory", str(tmp_path), "--markdown", str(page)]) == 0

    assert set(row_names(page, ledger.MARK)) <= set(row_names(summary.PAGE, ledger.MARK))


def test_the_large_store_is_compared_with_sqlite(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"{large.MARK}\n{report.END}\n", "utf-8")

    assert large.main(["--events", "20000", "--directory", str(tmp_path), "--markdown", str(page)]) == 0

    assert row_names(page, large.MARK) == row_names(summary.PAGE, large.MARK)
    assert report.describe_file_system(tmp_path) in page.read_text("utf-8")
    assert list(tmp_path.iterdir()) == [page]
