"""`kafkalite log` and the underlying journal scan, on healthy stores, stores in use, and damaged stores."""

import json
import re
from base64 import b64decode
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.storage.journal import frame, segment
from tests.unit.cli.commands.kit import flip, journal_file, positions
from tests.unit.cli.conftest import Run


def dumped(run: Run, path: Path, *options: object) -> list[dict[str, Any]]:
    result = run("log", "dump", path, "--json", *options)
    assert result.exit_code == 0, result.stderr
    return [json.loads(line) for line in result.stdout.splitlines()]


def test_dump_names_logs_offsets_and_codecs(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store, store.producer(compression_type="zstd") as producer:
        producer.send_many("orders", [b"z" * 1000] * 3, partition=1)
    rows = [line.split() for line in run("log", "dump", orders).stdout.splitlines()]
    assert rows[0] == ["POSITION", "KIND", "LOG", "OFFSETS", "COUNT", "SIZE", "TIMESTAMP", "CODEC", "CHAIN"]
    assert rows[1][:4] == ["1:96", "batch", "__cluster_metadata", "0-2"]  # the topic
    assert [row[2:5] for row in rows[2:]] == [
        ["orders-0", "0-2", "3"], ["orders-1", "0-1", "2"], ["orders-1", "2-4", "3"],
    ]  # fmt: skip
    assert [row[7] for row in rows[2:]] == ["none", "none", "zstd"]
    assert rows[2][6] == "1970-01-01T00:00:03.000Z"


def test_dump_follows_the_chain_frame_by_frame(run: Run, orders: Path) -> None:
    frames = dumped(run, orders)
    assert [entry["previous"] for entry in frames[1:]] == [entry["chain"] for entry in frames[:-1]]
    assert all(entry["kind"] == "batch" and entry["commit"] for entry in frames)
    assert frames[-1]["name"] == "orders-1"


def test_dump_of_a_topic_with_records(run: Run, orders: Path) -> None:
    (first, second) = dumped(run, orders, "--topic", "orders", "--records")
    assert first["records"][1] == {"offset": 1, "timestamp_ms": 2000, "key": None, "value": "b"}
    assert [record["value"] for record in second["records"]] == ["d", "e"]
    shown = run("log", "dump", orders, "--topic", "orders", "--records").stdout
    assert "  | offset 0  1970-01-01T00:00:01.000Z  key k  value a\n" in shown
    assert {entry["name"] for entry in dumped(run, orders, "--topic", "__cluster_metadata")} == {"__cluster_metadata"}


def test_dump_hides_credentials(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store:
        store.admin.add_user("alice", "secret")
    record, _user_id = dumped(run, orders, "--topic", "__cluster_metadata", "--records")[-1]["records"]
    assert b"alice" in b64decode(record["key_base64"])
    assert record["value"] == "(hidden)"


def test_dump_stops_after_a_count_of_frames(run: Run, orders: Path) -> None:
    assert len(dumped(run, orders, "-n", 2)) == 2
    assert dumped(run, orders, "-n", 0) == []


def with_segments(path: Path) -> None:
    """A store whose journal continues in a second and third segment, closed."""
    with kafkalite.connect(path, segment_bytes=512 * 1024) as store:
        topic = store.topic("t")
        for number in range(24):
            topic.append(bytes([number]) * 50_000)


def test_dump_of_one_segment(run: Run, layout_path: Path) -> None:
    with_segments(layout_path)
    everything = dumped(run, layout_path)
    second = dumped(run, layout_path, "--segment", 2)
    assert second == [entry | {"name": f"log {entry['log']}"} if "log" in entry else entry
                      for entry in everything if entry["segment"] == 2]  # fmt: skip
    assert second[-1]["kind"] == "end"
    result = run("log", "dump", layout_path, "--segment", 9)
    assert result.exit_code == 1
    assert "the segments are 1, 2, 3" in result.stderr


def test_dump_and_verify_beside_a_store_in_use(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store:
        store.topic("orders").append(b"just now")
        assert any(entry.get("name") == "orders-0" for entry in dumped(run, orders))
        result = run("log", "verify", orders)
        assert result.exit_code == 0
        assert result.stderr == ""


@pytest.mark.usefixtures("regular_first_segment")
def test_verify_prints_a_summary(run: Run, layout_path: Path) -> None:
    with_segments(layout_path)
    report = json.loads(run("log", "verify", layout_path, "--json").stdout)
    assert report["ok"] is True
    assert report["segments"] == 3
    assert report["damages"] == []
    assert report["records"] >= 24 + 2
    assert run("log", "verify", layout_path).stdout.startswith("ok: 3 segments, ")


@pytest.mark.usefixtures("regular_first_segment")
def test_verify_of_a_store_that_was_recovered_ends_segments_where_recovery_did(run: Run, path: Path) -> None:
    with_segments(path)
    Path(f"{path}-index/index").unlink()
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"after")
    report = json.loads(run("log", "verify", path, "--json").stdout)
    assert report["ok"], report["damages"]
    assert report["segments"] == 4


@pytest.fixture(params=["file", "directory"])
def damaged(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A store of three segments, still sound, that is not proved so at the end."""
    path = tmp_path / ("damaged.klite" if request.param == "file" else "damaged")
    with_segments(path)
    return path


@pytest.mark.parametrize("which", ["first", "middle", "last of a segment", "last"])
@pytest.mark.usefixtures("regular_first_segment")
def test_flipped_bit_is_located_and_all_other_frames_are_read(run: Run, damaged: Path, which: str) -> None:
    whole = positions(damaged)
    at = {
        "first": whole[0],
        "middle": whole[len(whole) // 2],
        "last of a segment": [position for position in whole if segment.number_of(position) == 1][-1],
        "last": whole[-1],
    }[which]
    file, start = journal_file(damaged, segment.number_of(at))
    flip(file, start + segment.byte_of(at) + frame.HEADER_SIZE - 1)
    assert positions(damaged) == [position for position in whole if position != at]
    result = run("log", "verify", damaged)
    assert result.exit_code == 1
    assert f"segment {segment.number_of(at)}, byte {segment.byte_of(at)}: " in result.stderr
    assert result.stdout.startswith("1 damage: 3 segments, ")
    dump = run("log", "dump", damaged)
    assert dump.exit_code == 1
    assert dump.stderr == result.stderr
    assert len(dump.stdout.splitlines()) == len(whole)


def test_damaged_segment_header_is_reported(run: Run, damaged: Path) -> None:
    file, start = journal_file(damaged, 2)
    flip(file, start + 20)
    result = run("log", "verify", damaged)
    assert result.exit_code == 1
    assert re.search(r"header is damaged.* byte 96", result.stderr)


def test_missing_segment_is_reported(run: Run, tmp_path: Path) -> None:
    with_segments(tmp_path / "gone")
    (tmp_path / "gone" / f"{2:020d}.segment").unlink()
    result = run("log", "verify", tmp_path / "gone")
    assert result.exit_code == 1
    assert "segment 3 does not follow" in result.stderr


def test_truncated_segment_and_lost_superblock_are_one_line_errors(run: Run, damaged: Path) -> None:
    file, start = journal_file(damaged, 3)
    file.write_bytes(file.read_bytes()[: start + 5000])
    result = run("log", "verify", damaged)
    assert result.exit_code == 1
    assert result.stderr.count("\n") == 1
    first = damaged if damaged.is_file() else damaged / "superblock"
    data = bytearray(first.read_bytes())
    data[100] ^= 1
    data[4196] ^= 1
    first.write_bytes(data)
    result = run("log", "verify", damaged)
    assert result.exit_code == 1
    assert "both superblocks" in result.stderr


def test_creation_that_was_not_finished_holds_nothing(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "empty.klite"
    path.write_bytes(b"")
    result = run("log", "verify", path)
    assert result.exit_code == 1
    assert "creation was not finished" in result.stderr


def test_verify_skips_freed_segments(run: Run, layout_path: Path) -> None:
    with kafkalite.connect(layout_path, segment_bytes=512 * 1024) as store:
        topic = store.topic("t")
        kept = store.topic("kept")
        for _ in range(3):
            for _ in range(12):
                topic.append(bytes(100_000))
            kept.append(b"1")
            topic.delete_records(topic.end_offsets())
    result = run("log", "verify", layout_path, "--json")
    assert result.exit_code == 0, result.output
    assert json.loads(result.stdout)["segments"] < 6
