"""The benchmarks run, and their arithmetic is right; no measurement is asserted."""

import platform
import re
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

import kafkalite
from kafkalite.system import disk
from tests.benchmarks import (
    events,
    frames,
    growth,
    large,
    ledger,
    overview,
    overview_kafka,
    overview_systems,
    pipelines,
    replicas,
    report,
    server,
    summary,
)
from tests.benchmarks.wide import __main__ as wide
from tests.benchmarks.wide import excerpt, inputs
from tests.benchmarks.wide import rows as wide_rows
from tests.kit import apache_kafka

PAGE = Path(__file__).parents[2] / "docs" / "benchmarks.md"


@pytest.fixture
def markdown_output(monkeypatch: pytest.MonkeyPatch) -> None:
    """Tables are printed as Markdown, because rich would wrap their lines."""
    monkeypatch.setitem(sys.modules, "rich.console", None)


@pytest.fixture
def outcome() -> report.Comparison:
    return report.Comparison("SQLite", [report.Cost("cost", "µs", 2, 4)], "a note")


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
@pytest.mark.usefixtures("markdown_output")
def test_wide_measures_a_family_at_another_scale(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert wide.main(["read-", "--scale", "0.002", "--directory", str(tmp_path)]) == 0

    cells = [line.split("|")[1:3] for line in capsys.readouterr().out.splitlines() if line.startswith("| read")]
    assert {name.strip() for name, _ in cells} == {"read-by-time", "read-no-news", "read-reverse"}
    assert {data.strip() for _, data in cells} == {"200 plain, 1p", "200 plain, 64p"}
    assert not list(tmp_path.iterdir())


@pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")
def test_a_wrong_answer_fails_a_row_of_wide(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    row = wide_rows.Row("lossy", "peer", None, lambda _: (lambda _: 9, lambda _: 10))

    with pytest.raises(RuntimeError, match="lossy answers 9"):
        wide_rows.measure(row)


def test_every_row_of_wide_has_a_title_of_its_own() -> None:
    rows = wide.all_rows()

    titles = {excerpt.title_of(row.name, row.data) for row in rows}

    assert {row.name for row in rows} == excerpt.TITLES.keys()
    assert len(titles) == len(rows)


def test_the_excerpt_of_wide_has_the_worst_kinds_of_work_and_the_median(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(excerpt, "SHOWN_ROWS", 2)
    ratios = [("read", 0.5), ("check", 9), ("check", 8), ("keys", 3), ("backup", 2), ("mirror", 4)]
    data = inputs.Data(1000, "wide", partitions=64, indexed=True)
    measurements = [
        (wide_rows.Row(name, "sqlite3", data, lambda _: None), wide_rows.Result(ratio / 1000, 0.001, 0))
        for name, ratio in ratios
    ]
    outcome = excerpt.Excerpt(measurements, "a note")

    _, *lines = outcome.table()

    assert [line[-1] for line in lines] == ["", "9.00", "4.00", "", "4.00", "3.00"]
    assert lines[1][0] == "Check a store of 1,000 records (100 fields, 64 partitions, key index)"
    assert lines[1][1:4] == ["9.00 ms", "SQLite", "1.00 ms"]
    assert "all 6 rows. Their median ratio is 3.50, and 1 of them" in outcome.notes()[0]


@pytest.mark.usefixtures("markdown_output")
@pytest.mark.parametrize("section", [section.things for section in growth.SECTIONS])
def test_growth_is_measured(section: str, capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert growth.main(["--quick", "--only", section, "--directory", str(tmp_path)]) == 0

    assert f"| 1 to 100 {section} " in capsys.readouterr().out


def test_frames_are_compared_with_sqlite(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert frames.main(["--quick", "--directory", str(tmp_path)]) == 0

    shown = capsys.readouterr().out
    assert "| `to_arrow` |" in shown
    assert "One call of a processor" in shown
    assert not list(tmp_path.iterdir())


@pytest.mark.usefixtures("markdown_output")
def test_the_event_store_is_compared_with_sqlite(capsys: pytest.CaptureFixture[str], tmp_path: Path) -> None:
    assert events.main(["--events", "1000", "--directory", str(tmp_path)]) == 0

    shown = capsys.readouterr().out
    assert "| replay, after merging " in shown
    assert "1,000 events from 1,000 flights" in shown
    assert not list(tmp_path.iterdir())


def test_the_ratio_of_the_event_store_is_kafkalites_cost_over_sqlites() -> None:
    outcome = events.Outcome("")
    outcome.add("both", "µs", 2, 4)
    outcome.add("one", "s", 2)
    assert outcome.table()[1:] == [["both", "2.00 µs", "4.00 µs", "0.50"], ["one", "2.00 s", "-", "-"]]


def test_the_ratio_of_a_comparison_is_kafkalites_cost_over_the_peers() -> None:
    costs = [report.Cost("both", "µs", 2, 4), report.Cost("one", "s", 2), report.Cost("free", "kB", 2, 0)]

    assert report.Comparison("peer", costs, "").table() == [
        [report.HEADING, "kafkalite", "peer", "kafkalite / peer"],
        ["both", "2.00 µs", "4.00 µs", "0.50"],
        ["one", "2.00 s", "-", "-"],
        ["free", "2.00 kB", "0.00 kB", "-"],
    ]


def test_the_conditions_name_the_date_the_file_system_and_the_versions(tmp_path: Path) -> None:
    sentence = report.Conditions(tmp_path).describe(["SQLite 3.0"])

    assert re.match(r"Measured on \d{4}-\d\d-\d\d: ", sentence)
    assert f", {disk.file_system_type(tmp_path)}" in sentence
    assert f"Python {platform.python_version()}; kafkalite {kafkalite.__version__}, " in sentence
    assert sentence.endswith(", SQLite 3.0.")


def test_a_pipelines_rate_is_relative_to_the_first_program_of_its_workload() -> None:
    outcome = pipelines.Outcome("")
    outcome.add("file", "loop", pipelines.Sample(rate=400, cpu_us=1))
    outcome.add("file", "pool", pipelines.Sample(rate=300, cpu_us=2))

    assert outcome.table()[1:] == [["file: loop", "400", "1.00", "1.00"], ["… pool", "300", "0.75", "2.00"]]


@pytest.mark.parametrize("events", [[0, 0], [0, 1, 0, 1], [1, 1, 0, 0], [0, 0, 1, 1, 1, 1]])
def test_a_key_whose_calls_are_not_in_sequence_fails_the_benchmark(events: list[int]) -> None:
    flights = pipelines.flights_by_aircraft(1) * 2

    with pytest.raises(RuntimeError, match="out of order"):
        pipelines.check_order(events, flights)


def readme_table(outcome: overview.Outcome) -> list[str]:
    return summary.table(f"{overview.MARK}\n{report.markdown(outcome)}{report.END}").splitlines()


def test_the_readme_has_the_medians_and_the_ratios_of_each_disk_with_losses_in_bold(tmp_path: Path) -> None:
    row = overview.ROWS[0]
    disks = [overview.Disk(0, (row,)), overview.Disk(1, (row,))]
    outcome = overview.Outcome(overview.QUICK, report.Conditions(tmp_path), disks)
    outcome.samples[0, row, overview_systems.Kafkalite] = [0.009, 0.001, 0.002]
    outcome.samples[0, row, overview_systems.Redis] = [0.000_004]
    outcome.samples[0, row, overview_kafka.FlushedKafka] = [0.008]
    outcome.samples[1, row, overview_systems.Kafkalite] = [0.003]
    outcome.samples[1, row, overview_systems.Sqlite] = [0.006]

    lines = readme_table(outcome)

    assert f"| {row.name} | 2,000 µs | - | **500** | 0.25 | - | 3,000 µs | 0.50 |" in lines
    assert overview.QUICK_NOTE in lines
    assert overview.EMULATION_NOTE in outcome.notes()


@pytest.mark.parametrize("tool", ["java", "mvn"])
def test_without_java_or_its_jars_kafka_is_not_measured(
    tool: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    pytest.importorskip("confluent_kafka")
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv(apache_kafka.VARIABLE, raising=False)
    if tool == "mvn":
        (tmp_path / "java").touch(0o755)
    disk = overview.Disk(0, overview.ROWS[:1], (overview_systems.Kafkalite, *overview.KAFKAS))

    outcome = overview.measure(overview.QUICK, tmp_path, [disk])

    reason = outcome.missing[overview_kafka.FlushedKafka.name]
    assert tool in reason
    assert f"Not measured: Kafka, flushed ({reason})." in readme_table(outcome)


@pytest.mark.parametrize(
    "arguments",
    [
        ["--flush-delay", "-1"],
        ["--flush-delay", "nan"],
        ["--partitions", "0"],
        ["--partitions", "64", "--markdown", str(summary.README)],
    ],
    ids=["negative delay", "no number", "no partition", "another table in the README"],
)
def test_the_overview_refuses_wrong_options(arguments: list[str]) -> None:
    with pytest.raises(SystemExit):
        overview.parse(arguments)


def test_the_overviews_topics_have_the_chosen_partitions(tmp_path: Path) -> None:
    with overview.opened(overview_systems.Kafkalite, tmp_path, overview.QUICK._replace(partitions=4)) as log:
        log.send_all(overview.orders(100))

        assert {record.partition for record in log.orders.read()} == {0, 1, 2, 3}


def test_with_several_partitions_only_the_records_of_a_key_must_be_in_order() -> None:
    sizes = overview.QUICK._replace(partitions=4)
    sent = [("a", 1), ("b", 2), ("a", 3)]

    overview.check_records("orders", [("b", 2), ("a", 1), ("a", 3)], sent, sizes)
    with pytest.raises(RuntimeError, match="wrong orders"):
        overview.check_records("orders", [("a", 3), ("b", 2), ("a", 1)], sent, sizes)


def test_the_page_has_every_row_of_the_overview() -> None:
    rows = summary.read_rows(PAGE.read_text("utf-8"))
    delayed_rows = summary.read_rows(PAGE.read_text("utf-8"), delayed=True)

    assert [row.title for row in rows] == [row.name for row in overview.ROWS]
    assert [list(row.cells) for row in rows] == [[system.name for system in row.systems] for row in overview.ROWS]
    assert [row.title for row in delayed_rows] == [row.name for row in overview.SLOW_DISK.rows]


@pytest.mark.parametrize("measure", [overview.send, overview.consume, overview.pipeline_stage])
def test_a_lost_record_fails_the_overview(measure: Callable[..., float], tmp_path: Path) -> None:
    class Lossy(overview_systems.Sqlite):
        def send_all(self, records: Sequence[overview_systems.Record]) -> None:
            super().send_all(records[:-1])

    with pytest.raises(RuntimeError, match=r"wrong (orders|keys|invoices)"):
        measure(Lossy, tmp_path, overview.QUICK)


def test_the_chart_and_the_readme_agree_with_the_page(tmp_path: Path) -> None:
    image = tmp_path / "chart.svg"
    readme = tmp_path / "README.md"
    readme.write_text(f"before\n{summary.MARK}\nold\n{report.END}\nafter\n")
    summary.main(PAGE, image, readme)
    assert image.read_text("utf-8") == summary.CHART.read_text("utf-8")
    assert readme.read_text("utf-8").removeprefix("before").removesuffix("after\n") in summary.README.read_text("utf-8")


def test_the_bars_of_the_chart_are_proportional() -> None:
    parts = "".join(summary.draw(summary.Row("Append", {"kafkalite": "500 µs", "SQLite": "2,000 µs (0.25)"})))
    widths = [float(bar.attrib["width"]) for bar in ET.fromstring(f"<g>{parts}</g>").iter("rect")]
    assert widths == [summary.BARS / 4, summary.BARS]


def test_without_rich_the_table_is_markdown(
    outcome: report.Comparison, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "rich.console", None)
    report.show(outcome)
    assert re.search(r"\| cost +\| +2.00 µs \| 4.00 µs \| +0.50 \|", capsys.readouterr().out)


def test_a_page_is_renewed_between_its_marks(outcome: report.Comparison, tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text(f"before\n{overview.MARK}\nold\n{report.END}\nafter\n")
    report.renew(page, outcome, overview.MARK)
    text = page.read_text()
    assert text.startswith("before\n")
    assert text.endswith("after\n")
    assert "old" not in text
    assert "a note" in text


def test_a_page_without_marks_is_left_alone(outcome: report.Comparison, tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("mine\n")
    with pytest.raises(ValueError, match="no place"):
        report.renew(page, outcome, overview.MARK)
    assert page.read_text() == "mine\n"


def test_three_hosts_are_shown_beside_each_other_system() -> None:
    own, alone, *brokers = replicas.SYSTEMS
    measured = {broker: {replicas.MEDIAN: 4.0, replicas.OUTAGE: 8.0} for broker in brokers}
    measured |= {own: {replicas.MEDIAN: 2.0, replicas.OUTAGE: 3.0}, alone: {replicas.MEDIAN: 1.0}}
    lines = {name: cells for name, *cells in replicas.Outcome(kills=1, rounds=[measured]).table()}
    assert lines[replicas.MEDIAN.name] == ["2.00 µs", "1.00 µs", "4.00 µs", "4.00 µs"]
    assert lines[replicas.OUTAGE.name] == ["3.00 ms", report.NOTHING, "8.00 ms", "8.00 ms"]


def test_the_page_has_a_place_for_each_of_its_tables() -> None:
    marks = re.findall(r"(?m)^<!-- (?!no-run).*", PAGE.read_text("utf-8"))

    assert marks == [
        overview.MARK,
        report.END,
        wide.MARK,
        report.END,
        ledger.MARK,
        report.END,
        large.MARK,
        report.END,
        server.MARK,
        report.END,
    ]


def test_the_page_lists_every_command() -> None:
    modules = Path(report.__file__).parent.glob("[a-z]*.py")
    commands = {module.stem for module in modules if 'if __name__ == "__main__"' in module.read_text("utf-8")}
    commands.remove("pipeline_stages")  # Only `pipelines` starts it.
    commands.add("wide")
    section = PAGE.read_text("utf-8").partition("## Run the benchmarks")[2]

    assert set(re.findall(r"tests\.benchmarks\.(\w+)", section)) == commands
