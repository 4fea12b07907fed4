"""Files as editors, Windows and archivers save them: lines, JSON Lines, SQL scripts and connection settings."""

import bz2
import gzip
import io
import json
import os
import tracemalloc
import zipfile
from itertools import chain, repeat
from pathlib import Path

import pytest
import zstandard

import kafkalite
from kafkalite.cli import input_lines
from kafkalite.cli.input_files import InputFile, format_suffix, open_input
from kafkalite.cli.options import read_settings
from kafkalite.errors import StorePermissionError
from tests.unit.cli.conftest import Run

ROWS = [{"item": "café", "count": 1}, {"item": "tea", "count": 2}]
VALUES = [json.dumps(row, ensure_ascii=False).encode() for row in ROWS]
LINES = b"\n".join(VALUES) + b"\n"
TEXT = LINES.decode()


def zipped(members: dict[str, bytes]) -> bytes:
    data = io.BytesIO()
    with zipfile.ZipFile(data, "w", zipfile.ZIP_DEFLATED) as archive:
        for name, content in members.items():
            archive.writestr(name, content)
    return data.getvalue()


def stored(path: Path) -> list[tuple[bytes | None, bytes | None]]:
    if not path.exists():
        return []
    with kafkalite.connect(path) as store:
        return [(record.key, record.value) for record in store.topic("t").read()]


@pytest.fixture
def produce(run: Run, path: Path) -> Run:
    """Write a file with the given name and bytes, and send it to the topic `t`."""

    def send(name: str, data: bytes, *options: str):
        file = path.with_name(name)
        file.write_bytes(data)
        return run("produce", path, "t", file, "--create", *options)

    return send


READABLE = {
    "a.jsonl.GZ": gzip.compress(LINES),
    "a.jsonl.bz2": bz2.compress(LINES),
    "frames.jsonl.zst": zstandard.compress(LINES[:9]) + zstandard.compress(LINES[9:]),
    "a.zip": zipped({"data/": b"", "data/a.jsonl": LINES + b"\n", "__MACOSX/data/._a.jsonl": b"\0"}),
    "blank.ndjson": b"\n" + LINES.replace(b"\n", b"\n \n"),
    "windows.json": TEXT.replace("\n", "\r\n").encode("utf-8-sig"),
}


@pytest.mark.parametrize("name", READABLE)
def test_json_lines_give_the_records_of_the_clean_file(produce: Run, path: Path, name: str) -> None:
    result = produce(name, READABLE[name])

    assert result.exit_code == 0
    assert [value for _, value in stored(path)] == VALUES


REFUSED = {
    "a.xlsx": (zipped({"xl/workbook.xml": b""}), "workbook"),
    "a.xls": (b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1\n", "workbook"),
    "two.zip": (zipped({"a": LINES, "b": LINES}), "archive of 2 files"),
    "a.tar.gz": (gzip.compress(LINES), "archive"),
    "unnamed": (gzip.compress(LINES), "gzip"),
    "plain.gz": (LINES, "suffix matches"),
    "cut.zst": (zstandard.compress(LINES)[:-5], "complete"),
    "cut.zip": (zipped({"a": LINES})[:-5], "complete"),
    "marked.txt": (TEXT.encode("utf-16"), "--encoding utf-16"),
    "unmarked.txt": (TEXT.encode("utf-16-le"), "--encoding utf-16-le"),
    "mac.txt": (b"a\rb\r", "carriage return"),
    "array.json": (json.dumps(ROWS).encode(), "JSON array"),
    "indented.json": (json.dumps(ROWS, indent=2).encode(), "JSON array"),
    "object.txt": (json.dumps(ROWS[0], indent=2).encode(), "indented JSON"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_file_is_refused_by_what_it_is(produce: Run, path: Path, name: str) -> None:
    data, cause = REFUSED[name]

    result = produce(name, data)

    assert result.exit_code == 1
    assert cause in result.stderr
    assert stored(path) == []


def test_a_truncated_file_says_how_many_records_were_sent(produce: Run, path: Path) -> None:
    result = produce("a.gz", gzip.compress(LINES + b"incomplete")[:-8])

    assert result.exit_code == 1
    assert "Sent before that: 2 records." in result.stderr
    assert [value for _, value in stored(path)] == VALUES


def test_a_zip_has_the_format_of_its_member(tmp_path: Path) -> None:
    (tmp_path / "export.ZIP").write_bytes(zipped({"orders.CSV": b"a\n1\n"}))

    assert format_suffix(str(tmp_path / "export.ZIP")) == "csv"


def test_a_packed_file_can_be_read_twice(tmp_path: Path) -> None:
    (tmp_path / "a.gz").write_bytes(gzip.compress(LINES))

    with open_input(str(tmp_path / "a.gz"), rereadable=True) as file:
        assert file.text().read() == TEXT
        assert file.position == file.size
        with file.seekable() as binary:
            assert binary.read() == LINES


@pytest.mark.parametrize("encoding", ["cp1252", "utf-16", "utf-16-be", "utf-32"])
def test_a_named_encoding_is_converted_to_utf8(produce: Run, path: Path, encoding: str) -> None:
    result = produce("a.jsonl", TEXT.encode(encoding), "--encoding", encoding)

    assert result.exit_code == 0
    assert [value for _, value in stored(path)] == VALUES


@pytest.mark.parametrize("encoding", ["klingon", "base64", ""])
def test_an_unknown_encoding_is_a_usage_error(produce: Run, encoding: str) -> None:
    assert produce("a.txt", LINES, "--encoding", encoding).exit_code == 2


def test_bad_json_lines_are_reported_and_skipped(produce: Run, path: Path) -> None:
    result = produce("a.jsonl", TEXT.encode("cp1252") + b'\n{"item": \n')

    assert result.exit_code == 1
    assert "line 1: it is not UTF-8: pass --encoding" in result.stderr
    assert "line 4: it is not JSON" in result.stderr
    assert stored(path) == [(None, VALUES[1])]


@pytest.mark.parametrize(
    ("name", "data", "options", "records"),
    [
        ("a.txt", b"\xef\xbb\xbfal:1\r\nbob:\r\n", ("-K", ":", "-Z"), [(b"al", b"1"), (b"bob", None)]),
        ("a.txt", b"\xef\xbb\xbfal\t\xe9\r1\r\n", ("-f", r"%k\t%v\n"), [(b"al", b"\xe9\r1")]),
        ("a.txt", b"\xef\xbb\xbfa\r\n;b\r;", ("-f", "%v;"), [(None, b"\xef\xbb\xbfa\r\n"), (None, b"b\r")]),
        ("a.txt", b'\r\n{"value": "a"}\r\n\r\n', ("--json",), [(None, b"a")]),
        ("a.txt", b"a\t1\n\n  \n\t\n", ("-K", r"\t"), [(b"a", b"1"), (b"", b"")]),
        ("a.txt", b"\n", ("-K", ":", "-k", "al", "-Z"), [(b"al", None)]),
        ("a.jsonl", b"\r\n", ("-k", "al", "-Z"), [(b"al", None)]),
        ("a.json", b"[\n\n", ("-f", r"%v\n"), [(None, b"["), (None, b"")]),
    ],
)
def test_only_the_layout_of_lines_is_dropped(produce: Run, path: Path, name, data, options, records) -> None:
    result = produce(name, data, *options)

    assert result.exit_code == 0
    assert stored(path) == records


@pytest.mark.parametrize("end", [b"\n", b";", b"--", b"\0"])
@pytest.mark.parametrize("size", [1, 2, 3])
def test_lines_are_split_across_chunks(end: bytes, size: int) -> None:
    data = end.join([b"one", b"", b"x" * 20, b"three", b"rest"])
    chunks = [data[start : start + size] for start in range(0, len(data), size)]

    assert list(input_lines.split(chunks, end, 10)) == [b"one", b"", None, b"three", b"rest"]


def test_a_long_line_is_not_held_in_memory() -> None:
    chunks = chain(repeat(b"x" * 10_000, 1000), [b"\nnext\n"])

    tracemalloc.start()
    try:
        lines = list(input_lines.split(chunks, b"\n", 50_000))
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()

    assert lines == [None, b"next"]
    assert peak < 1_000_000


def test_a_long_line_is_reported_and_skipped(produce: Run, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_lines, "max_line_bytes", lambda _: 1000)

    result = produce("a.txt", b"a\n" + b"x" * 600_000 + b"\nb\n")

    assert result.exit_code == 1
    assert "line 2: it is longer than" in result.stderr
    assert stored(path) == [(None, b"a"), (None, b"b")]


def test_a_user_who_may_not_read_settings_can_produce(
    produce: Run, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object) -> None:
        raise StorePermissionError("allow DESCRIBE_CONFIGS")

    monkeypatch.setattr(kafkalite.Topic, "settings", property(refuse))

    result = produce("a.txt", b"a\n")

    assert result.exit_code == 0
    assert stored(path) == [(None, b"a")]


def test_the_largest_record_survives_a_copy_as_json(run: Run, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(input_lines, "MAX_OVERHEAD_BYTES", 0)
    value = b"\x01" * 1_000_000 + b"\r\n"
    with kafkalite.connect(path) as store:
        store.topic("source").append(value)
    printed = run("consume", path, "source", "--json").stdout_bytes

    result = run("produce", path, "t", "--create", "--json", input=printed)

    assert result.exit_code == 0
    assert stored(path) == [(None, value)]


@pytest.mark.parametrize("encoding", [None, "cp1252"])
def test_a_line_of_an_open_pipe_is_not_delayed(encoding: str | None) -> None:
    read_end, write_end = os.pipe()
    with os.fdopen(read_end, "rb") as reader, os.fdopen(write_end, "wb", buffering=0) as writer:
        writer.write(b"P\n")

        lines = input_lines.read_lines(InputFile("-", reader, encoding), b"\n", 100, lambda _: None)

        assert next(lines) == (1, b"P")


@pytest.mark.parametrize(("encoding", "options"), [("utf-8-sig", ()), ("utf-16", ("--encoding", "utf-16"))])
def test_a_script_runs_as_an_editor_saved_it(run: Run, orders: Path, encoding: str, options: tuple[str, ...]) -> None:
    result = run("sql", orders, "--csv", *options, input="SHOW TOPICS;\r\nSELECT 'é' AS a;\r\n".encode(encoding))

    assert result.exit_code == 0
    assert "orders" in result.stdout
    assert result.stdout.endswith("é\n")


def test_a_script_in_another_encoding_is_refused(run: Run, orders: Path) -> None:
    result = run("sql", orders, input="SELECT 1;\nSELECT 'é';\n".encode("cp1252"))

    assert result.exit_code == 1
    assert "line 2: it is not UTF-8: pass --encoding" in result.stderr


@pytest.mark.parametrize("text", ["client.id=café\r\n", "# A comment\r\nclient.id=café\r\n"])
def test_connection_settings_may_have_a_byte_order_mark(text: str) -> None:
    assert read_settings(None, None, io.BytesIO(text.encode("utf-8-sig"))) == {"client.id": "café"}


@pytest.mark.parametrize(
    ("data", "cause"),
    [
        (b"client.id=a\nacks=all\n", "line 2 is not a connection setting"),
        (b"c2VjcmV0==\n", "line 1 is not a connection setting"),
        ("client.id=a\n".encode("utf-16"), "UTF-16: save it as UTF-8"),
    ],
)
def test_refused_connection_settings_name_the_cause(run: Run, orders: Path, data: bytes, cause: str) -> None:
    file = orders.with_name("client.properties")
    file.write_bytes(data)

    result = run("topic", "list", orders, "--command-config", file)

    assert result.exit_code == 2
    assert cause in " ".join(result.stderr.replace("│", " ").split())
    assert "c2VjcmV0" not in result.stderr
