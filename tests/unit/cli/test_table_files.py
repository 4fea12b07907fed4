"""Table files in `kafkalite produce`: their layout, their types, and what is refused."""

import csv
import gzip
import io
import json
import random
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pyarrow as pa
import pytest
from pyarrow import parquet

import kafkalite
from kafkalite.cli import csv_blocks, csv_columns, table_files
from kafkalite.cli.table_options import COLUMN_TYPES
from tests.unit.cli.conftest import Run


class Outcome(NamedTuple):
    status: int
    message: str
    rows: list[dict[str, Any]]
    keys: list[bytes | None]
    timestamps_ms: list[int]


Produce = Callable[..., Outcome]


@pytest.fixture
def produce(run: Run, tmp_path: Path) -> Iterator[Produce]:
    """Send a file to a new topic, which has the settings that are given as keywords."""
    with kafkalite.connect(tmp_path / "tables.klite") as store:
        topics: list[kafkalite.Topic[Any, Any]] = []

        def send(content: str | bytes | pa.Table, *options: str, name: str = "a.csv", **settings: Any) -> Outcome:
            if isinstance(content, pa.Table):
                name = "a.parquet"
                parquet.write_table(content, tmp_path / name)
            else:
                (tmp_path / name).write_bytes(content.encode() if isinstance(content, str) else content)
            topic = store.topic(f"t{len(topics)}", partitions=1, **settings)
            topics.append(topic)

            result = run("produce", tmp_path / "tables.klite", topic.name, tmp_path / name, *options)
            records = list(topic.read())
            return Outcome(
                result.exit_code,
                " ".join(result.stderr.split()),
                [json.loads(record.value) for record in records],
                [record.key for record in records],
                [record.timestamp_ms for record in records],
            )

        yield send


@pytest.fixture(params=["one block", "many blocks"])
def _blocks(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if request.param == "many blocks":
        monkeypatch.setattr(csv_blocks, "BLOCK_CHARACTERS", 3)


def column_of(*cells: str) -> str:
    return "a,n\n" + "".join(f"{cell},1\n" for cell in cells)


# Layout

CLEAN = "item,count,shop\ncafé,1,north\ncake,2,south\n"
ROWS = [{"item": "café", "count": 1, "shop": "north"}, {"item": "cake", "count": 2, "shop": "south"}]


@pytest.mark.parametrize("separator", ",;\t|")
@pytest.mark.parametrize(
    "text",
    [
        CLEAN,
        CLEAN.replace("\n", "\r"),
        "sep=,\n" + CLEAN,
        "Sales in March\n" + CLEAN,
        "Sales in March,,\n,,\n" + CLEAN,
        'Sales 5" wide\nExported:,2024-03-04\n\n' + CLEAN,
        "\n,,\n" + CLEAN.replace("north\n", 'north\n,,\n  \n"","",""\n,\n') + "\n,,\n",
        CLEAN.replace("\n", ",,\n"),
        CLEAN.replace(",", ", "),
    ],
)
def test_a_layout_gives_the_records_of_the_clean_file(produce: Produce, text: str, separator: str) -> None:
    assert produce(text.replace(",", separator)).rows == ROWS


@pytest.mark.parametrize(
    ("text", "options", "rows"),
    [
        ("Sales in March,\nitem,count\ntea,1\n", (), [{"item": "tea", "count": 1}]),
        ("Sales, March\nitem;count\ntea;1\n", (), [{"item": "tea", "count": 1}]),
        ("Our staff\na,b,c\nx,y,z\n", (), [{"a": "x", "b": "y", "c": "z"}]),
        ("item;price, EUR\ntea;1,50\n", (), [{"item": "tea", "price, EUR": 1.5}]),
        ("tags\na;b\nc;d\n", (), [{"tags": "a;b"}, {"tags": "c;d"}]),
        ('name\n"Doe, Jane"\n\nx|y\n', (), [{"name": "Doe, Jane"}, {"name": "x|y"}]),
        ("name\nDoe, Jane\nRoe, Jo\n", ("--table", "tsv"), [{"name": "Doe, Jane"}, {"name": "Roe, Jo"}]),
        (",a\n0,x\n", (), [{"": 0, "a": "x"}]),
        ("a,b\n", (), []),
        ('a, b\n1, "x, ""y"",\n z"\n2, 5" disk\n', (), [{"a": 1, "b": 'x, "y",\n z'}, {"a": 2, "b": '5" disk'}]),
        ("a,b;c\n1,2;3\n", ("--separator", ";"), [{"a,b": 1.2, "c": 3}]),
        ("a:b\n1:2\n", ("--separator", ":"), [{"a": 1, "b": 2}]),
        ("x,y\na,b\n1,2\n", ("--header-line", "2"), [{"a": 1, "b": 2}]),
    ],
)
def test_the_separator_and_the_header_are_found(
    produce: Produce, text: str, options: tuple[str, ...], rows: list[dict[str, Any]]
) -> None:
    outcome = produce(text, *options)

    assert outcome.status == 0
    assert outcome.rows == rows


def test_the_summary_mentions_a_skipped_title(produce: Produce) -> None:
    assert produce("Sales\n\n" + CLEAN).message.endswith("skipped 2 lines above the header")


def test_a_table_is_unpacked_and_decoded(produce: Produce) -> None:
    assert produce(gzip.compress(CLEAN.encode("utf-16")), "--encoding", "utf-16", name="A.CSV.GZ").rows == ROWS


# Types


@pytest.mark.usefixtures("_blocks")
@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["1", "1.50", "NA", ""], [1, 1.5, None, None]),
        (["1", "NA", "x"], ["1", "NA", "x"]),
        (["NA", "NA"], ["NA", "NA"]),
        (['"10001"', '"1.10"', '"NA"'], ["10001", "1.10", "NA"]),
        (["1", '""'], [1, None]),
        (["1", "007"], ["1", "007"]),
        (["1", "1e999"], ["1", "1e999"]),
        (["1.5", "0.123456789012345678901"], ["1.5", "0.123456789012345678901"]),
        (["True", "false"], [True, False]),
        (["2024-02-28", "2024-02-30"], ["2024-02-28", "2024-02-30"]),
        (["2024-03-04", "2024-03-04 10:00"], ["2024-03-04T00:00:00", "2024-03-04T10:00:00"]),
        (["2024-03-04T11:00:00.1234560Z"], ["2024-03-04T11:00:00.123456Z"]),
        (["2024-03-04T12:00:00.123456189+01:00"], ["2024-03-04T12:00:00.123456189+01:00"]),
        (['5" disk', '"""a"",\r\n"""'], ['5" disk', '"a",\r\n"']),
    ],
)
def test_no_cell_loses_characters(produce: Produce, cells: list[str], values: list[Any]) -> None:
    assert [row["a"] for row in produce(column_of(*cells)).rows] == values


def test_quotes_mean_nothing_if_no_number_is_bare(produce: Produce) -> None:
    assert produce('"a","b"\n"1","x"\n').rows == [{"a": 1, "b": "x"}]


def test_a_file_has_one_decimal_mark(produce: Produce) -> None:
    assert produce("a;b\n1,5;1.234\n").rows == [{"a": 1.5, "b": "1.234"}]
    assert produce("a;b\n1.5;1,234\n").rows == [{"a": 1.5, "b": "1,234"}]


@pytest.mark.parametrize(
    ("type_name", "cell", "value"),
    [
        ("text", "1.10", "1.10"),
        ("integer", '"+007"', 7),
        ("float", "2", 2.0),
        ("decimal-comma", '"1,234"', 1.234),
        ("boolean", "1", True),
        ("date", "20240304", "2024-03-04"),
        ("time", '"10:30"', "10:30:00"),
        ("timestamp", "2024-03-04T11:00:00.1234561Z", "2024-03-04T11:00:00.123456Z"),
    ],
)
def test_a_type_can_be_declared(produce: Produce, type_name: str, cell: str, value: Any) -> None:
    assert produce(column_of(cell), "--column-type", f"a={type_name}").rows == [{"a": value, "n": 1}]


def test_the_option_offers_all_types() -> None:
    assert tuple(csv_columns.DECLARED) == COLUMN_TYPES


@pytest.mark.usefixtures("_blocks")
@pytest.mark.parametrize(
    "cells", [["1.1", "1.10", "2", "12E3"], ["1", "NA"], ["1", " 1"], ["0", "-0"], ["True", "true"], ["10:00"]]
)
def test_a_key_is_the_text_of_its_cell(produce: Produce, cells: list[str]) -> None:
    assert produce(column_of(*cells), "--key-column", "a").keys == [cell.encode() for cell in cells]


def test_a_key_column_of_plain_integers_keeps_its_type(produce: Produce) -> None:
    outcome = produce(column_of("7", ""), "--key-column", "a")

    assert outcome.keys == [b"7", None]
    assert [row["a"] for row in outcome.rows] == [7, None]


@pytest.mark.parametrize(
    ("content", "options", "timestamp_ms"),
    [
        (column_of("1709550000123"), (), 1709550000123),
        (column_of('"1709550000123"'), (), 1709550000123),
        (column_of("2024-03-04T11:00:00.123456189Z"), (), 1709550000123),
        (column_of("1709550000"), ("--timestamp-unit", "s"), 1709550000000),
        (column_of("1709550000.123"), ("--timestamp-unit", "s"), 1709550000123),
        (column_of("5"), ("--timestamp-unit", "ms"), 5),
        (column_of("1709550000123456"), ("--timestamp-unit", "us"), 1709550000123),
        (column_of("1709550000123456789"), ("--timestamp-unit", "ns"), 1709550000123),
        (column_of("20240304"), ("--column-type", "a=date"), 1709510400000),
        (pa.table({"a": pa.array([1709550000], pa.int32())}), ("--timestamp-unit", "s"), 1709550000000),
    ],
)
def test_timestamps(produce: Produce, content: str | pa.Table, options: tuple[str, ...], timestamp_ms: int) -> None:
    assert produce(content, "--timestamp-column", "a", *options).timestamps_ms == [timestamp_ms]


# Refusals

TIMED = ("--timestamp-column", "a")
NOW = "1709550000000"
REFUSALS: list[tuple[Any, tuple[str, ...], dict[str, Any], str]] = [
    ("", (), {}, "no header"),
    ('Sales\na,b\n1,"x\r\ny"\n\n2,z\n3\n', (), {}, "line 7: the header has 2 columns, but this row has 1"),
    ("a,b\n1,2,3\n4,5,6\n", (), {}, "line 2: the header has 2 columns"),
    ("price\n1,50\n3,25\n", (), {}, "line 2: the header has 1 column"),
    ('a,b\n1,x\n2,"y\n3,z\n', (), {}, "line 3: a quote is never closed"),
    ("a,b;c\n1,2;3\n", (), {}, "line 1: .* pass --separator"),
    ("Our staff\na;b\nx;y\n", (), {}, "may be a title.* --header-line 2"),
    ("a,a\n1,2\n", (), {}, "line 1: it has 2 columns named 'a'"),
    (CLEAN.encode("cp1252"), (), {}, "line 2: .* --encoding"),
    (CLEAN.encode("utf-16"), (), {}, "--encoding utf-16"),
    (column_of("x", "y" * 2000), (), {"max_message_bytes": 1000}, "line 3: .* exceeds max_message_bytes.* 'a'"),
    (column_of("1", "x", "2"), ("--column-type", "a=integer"), {}, "line 3: the column 'a' has 'x'"),
    (column_of("1"), ("--column-type", "b=text"), {}, "'b' is not a column"),
    (column_of(NOW, "1709550000"), TIMED, {}, "line 3: .* 1970.* --timestamp-unit"),
    (column_of("20240304"), TIMED, {}, "line 2: .* --column-type a=date"),
    (column_of("1709550000.5"), TIMED, {}, "line 2: .* --timestamp-unit"),
    (column_of(NOW, ""), TIMED, {}, "line 3: .* is empty"),
    (column_of(NOW), (*TIMED, "--timestamp-unit", "s"), {}, "line 2: .* out of range"),
    (column_of("2024-03-04", "03/04/2024"), TIMED, {}, "line 3: .* '03/04/2024'.* ISO 8601"),
    (column_of("2024-03-04", "1969-03-04"), TIMED, {}, "line 3: .* before 1970"),
    (column_of("2024-03-04", "2999-03-04"), TIMED, {"retention_ms": 10**12}, "line 3: .* future"),
    (column_of("x", ""), ("--key-column", "a"), {"cleanup_policy": "compact"}, "line 3: the key is empty"),
    (column_of("1", "x"), ("--key-column", "a"), {"key_format": "int"}, "line 3: .* key_format='int'"),
    (pa.table({"a": [int(NOW), 1709550000]}), TIMED, {}, "row 2: .* --timestamp-unit"),
    (
        pa.table({"a": ["x", "y" * 2000], "b": pa.array([0, 0], pa.timestamp("ns"))}),
        (),
        {"max_message_bytes": 1000},
        "row 2: .* exceeds",
    ),
]


@pytest.mark.usefixtures("_blocks")
@pytest.mark.parametrize(("content", "options", "settings", "cause"), REFUSALS, ids=[case[-1] for case in REFUSALS])
def test_a_refusal_names_the_line_and_stores_nothing(
    produce: Produce, content: Any, options: tuple[str, ...], settings: dict[str, Any], cause: str
) -> None:
    outcome = produce(content, *options, **settings)

    assert outcome.status == 1
    assert outcome.rows == []
    assert re.search(cause, outcome.message)
    assert outcome.message.endswith("None of its rows were sent.")


@pytest.mark.parametrize("option", ["--separator=ab", "--column-type=a", "--column-type=a=x", "--timestamp-unit=s"])
def test_an_invalid_option_is_a_usage_error(produce: Produce, option: str) -> None:
    assert produce(CLEAN, option).status == 2


def test_a_later_failure_says_how_many_rows_were_stored(
    produce: Produce, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settle = csv_columns.settle

    def change_the_file(columns: list[csv_columns.Column], separator: str) -> None:
        (tmp_path / "a.csv").write_text("a,b\n1,2\n3,4,5\n")
        settle(columns, separator)

    monkeypatch.setattr(csv_blocks, "BLOCK_CHARACTERS", 3)
    monkeypatch.setattr(table_files.csv_columns, "settle", change_the_file)
    outcome = produce("a,b\n1,2\n3,400\n")

    assert outcome.rows == [{"a": 1, "b": 2}]
    assert re.search("this row has 3.* The first 1 row of the table", outcome.message)
    assert "Traceback" not in outcome.message


# Random tables


def random_rows(chance: random.Random) -> list[dict[str, Any]]:
    """Return rows in which a text never looks like another type, so that they mean the same with any quoting."""
    pieces = ["a", "é", "😀", " ", ",", ";", "\t", "|", '"', "\n", "\r\n", "1", "NA", "\\"]
    makers: list[Callable[[], Any]] = [
        lambda: chance.choice([None, chance.randint(-(10**15), 10**15)]),
        lambda: chance.uniform(-1000, 1000),
        lambda: "".join(chance.sample(["x", *chance.choices(pieces, k=4)], 5)),
        lambda: f"0{chance.randrange(10_000)}",
        lambda: f"2024-03-{chance.randint(10, 31)}",
    ]
    columns = {f"column {index}": chance.choice(makers) for index in range(chance.randint(1, 5))}
    return [{"id": index} | {name: make() for name, make in columns.items()} for index in range(chance.randint(1, 12))]


@pytest.mark.parametrize("quoting", [csv.QUOTE_MINIMAL, csv.QUOTE_ALL, csv.QUOTE_NONNUMERIC, csv.QUOTE_STRINGS])
@pytest.mark.parametrize("seed", range(8))
def test_all_dialects_give_the_same_records(
    produce: Produce, monkeypatch: pytest.MonkeyPatch, seed: int, quoting: Any
) -> None:
    chance = random.Random(seed)
    rows = random_rows(chance)
    monkeypatch.setattr(csv_blocks, "BLOCK_CHARACTERS", chance.choice([100, 10_000]))

    # A dialect that quotes None writes it as empty text, which only a number in the same column shows to be null.
    all_null = [name for name in rows[0] if all(row[name] is None for row in rows)]
    quotes_none = quoting in (csv.QUOTE_ALL, csv.QUOTE_NONNUMERIC)
    expected = [row | dict.fromkeys(all_null, "" if quotes_none else None) for row in rows]

    for separator in ",;\t|":
        text = io.StringIO()
        text.write(chance.choice(["", f"sep={separator}\n", "A random table\n\n"]))
        line_end = chance.choice(["\n", "\r\n"])
        writer = csv.DictWriter(text, list(rows[0]), delimiter=separator, quoting=quoting, lineterminator=line_end)
        writer.writeheader()
        writer.writerows(rows)

        assert produce(text.getvalue()).rows == expected, text.getvalue()


# Ambiguous files


def test_a_point_that_may_separate_thousands_needs_a_type(produce: Produce) -> None:
    content = "item;count\na;1.000\nb;12\n"

    refused = produce(content)
    grouped = produce(content + "c;1.250,5\n", "--column-type", "count=decimal-comma")
    evident = produce(content + "c;0.5\n")

    assert refused.rows == []
    assert "count=decimal-comma" in refused.message
    assert [row["count"] for row in grouped.rows] == [1000, 12, 1250.5]
    assert [row["count"] for row in evident.rows] == [1, 12, 0.5]


@pytest.mark.parametrize(("title", "line"), [("Sales report,2024,\n", 2), ("Report,Sales,March\n,,\n", 3)])
def test_a_title_of_several_cells_needs_the_header_line(produce: Produce, title: str, line: int) -> None:
    refused = produce(title + CLEAN)

    assert refused.rows == []
    assert f"--header-line {line}" in refused.message
    assert produce(title + CLEAN, "--header-line", str(line)).rows == ROWS


def test_a_code_is_no_number_with_an_exponent(produce: Produce) -> None:
    assert [row["a"] for row in produce(column_of("1E5", "4711")).rows] == ["1E5", "4711"]
    assert [row["a"] for row in produce(column_of("1E+05", "4711")).rows] == [100_000, 4711]


@pytest.mark.parametrize("time", ["2024-03-04 14:30:00.1234567 +01:00", "2024-03-04 13:30:00.123 UTC"])
def test_the_times_of_databases_are_read(produce: Produce, time: str) -> None:
    assert produce(column_of(time), "--timestamp-column", "a").timestamps_ms == [1_709_559_000_123]


def test_a_compact_time_is_not_taken_for_milliseconds(produce: Produce) -> None:
    outcome = produce(column_of("202403041330"), "--timestamp-column", "a")

    assert outcome.rows == []
    assert "YYYYMMDDhhmm" in outcome.message


def test_a_type_of_pandas_is_not_stored_as_its_internal_number(produce: Produce) -> None:
    field = pa.field("month", pa.int64(), metadata={"ARROW:extension:name": "pandas.unregistered"})

    outcome = produce(pa.table([[648]], pa.schema([field])))

    assert outcome.rows == []
    assert "'month'" in outcome.message
