"""`kafkalite consume`."""

import json
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.cli.commands import consume
from kafkalite.system import clock
from tests.unit.cli.conftest import Run
from tests.unit.local.read.waiting import on_wait


@pytest.mark.parametrize(
    ("options", "values"),
    [
        ((), "abcde"),
        (("-o", "earliest"), "abcde"),
        (("-o", "latest"), ""),
        (("-o", "-1"), "ce"),
        (("-o", "+1"), "bce"),
        (("-o", "2"), "c"),
        (("-o", "@1970-01-01T00:00:03"), "cde"),
        (("-o", "@1970-01-01T00:00:03", "-p", "0"), "c"),
        (("-o", "@1970-01-01T00:00:03", "-p", "0", "-p", "1"), "cde"),
        (("-o", "@-1h"), ""),
        (("-p", "1"), "de"),
        (("-p", "1", "-o", "1"), "e"),
        (("-p", "1", "-p", "0", "-p", "1"), "abcde"),
        (("--until", "1"), "ad"),
        (("--until", "-1"), "abd"),
        (("-o", "1", "--until", "2"), "be"),
        (("-o", "@1970-01-01T00:00:02", "--until", "@1970-01-01T00:00:05"), "bcd"),
        (("-o", "@1970-01-01T00:00:02", "--until", "2", "-p", "0"), "b"),
        (("-n", "1"), "a"),
        (("-n", "4"), "abcd"),
        (("-n", "0"), ""),
        (("-n", "99"), "abcde"),
    ],
)
def test_start_and_end_positions(run: Run, orders: Path, options: tuple[str, ...], values: str) -> None:
    result = run("consume", "-s", orders, "orders", *options)
    assert result.exit_code == 0
    assert result.stderr == ""
    assert sorted(result.stdout.split()) == list(values)


@pytest.mark.parametrize(
    ("options", "values"),
    [
        (("-p", "0", "-p", "1"), "edcba"),
        (("-p", "0", "-n", "2"), "cb"),
        (("-p", "0", "-o", "-2"), "cb"),
        (("-p", "0", "--until", "2"), "ba"),
        (("-o", "@2", "--until", "@4"), "cb"),
    ],
)
def test_reverse_prints_the_newest_first(run: Run, orders: Path, options: tuple[str, ...], values: str) -> None:
    result = run("consume", orders, "orders", "--reverse", *options)

    assert result.stdout.split() == list(values)


@pytest.mark.parametrize("option", ["--follow", "--latest"])
def test_reverse_needs_a_range(run: Run, orders: Path, option: str) -> None:
    result = run("consume", orders, "orders", "--reverse", option)

    assert result.exit_code == 2
    assert "--reverse cannot be combined" in result.stderr


def test_a_period_has_its_records_in_any_order(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([b"a", b"b", b"c", b"d"], timestamps_ms=[2000, 9000, 1000, 3000])

    result = run("consume", path, "t", "-o", "@2", "--until", "@4")

    assert result.stdout == "a\nd\n"


def test_several_topics_come_in_turn_each_once(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store:
        store.topic("other").append(b"x")
    result = run("consume", "-s", orders, "other", "orders", "other", "-f", "%t:%v ")
    assert result.stdout.split()[0] == "other:x"
    assert len(result.stdout.split()) == 6


@pytest.mark.parametrize("options", [(), ("--reverse",)])
def test_several_topics_end_after_the_same_commit(
    run: Run, path: Path, monkeypatch: pytest.MonkeyPatch, options: tuple[str, ...]
) -> None:
    render = consume._render

    with kafkalite.connect(path) as store:
        topics = [store.topic("debits"), store.topic("credits")]

        def transfer() -> None:
            with store.transaction() as tx:
                for topic in topics:
                    tx.send(topic, b"")

        def render_and_transfer(*arguments: Any) -> bytes:
            transfer()
            return render(*arguments)

        transfer()
        monkeypatch.setattr(consume, "_render", render_and_transfer)
        result = run("consume", "-s", path, "debits", "credits", "-f", "%t ", *options)

    assert sorted(result.stdout.split()) == ["credits", "debits"]


def test_bytes_are_printed_unchanged(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([bytes(range(256)), b"", None])
    assert run("consume", "-s", path, "t", "-f", "%V{big2}%v").stdout_bytes == (
        b"\x01\x00" + bytes(range(256)) + b"\0\0" + b"\0\0"
    )
    assert run("consume", "-s", path, "t", "-o", "1", "-Z").stdout == "\nNULL\n"


def test_json_has_one_object_per_line(run: Run, orders: Path) -> None:
    result = run("consume", "-s", orders, "orders", "--json", "-p", 0, "-n", 1)
    assert json.loads(result.stdout) == {
        "topic": "orders", "partition": 0, "offset": 0, "timestamp_ms": 1000, "key": "k", "value": "a",
    }  # fmt: skip


@pytest.mark.parametrize(
    "options",
    [
        ("-f", "%q"),
        ("-f", "%k", "--json"),
        ("-o", "soon"),
        ("--until", "@soon"),
        ("-F", "--until", "3"),
        ("-n", "-1"),
        ("-p", "-1"),
    ],
)
def test_invalid_options_are_usage_errors(run: Run, orders: Path, options: tuple[str, ...]) -> None:
    assert run("consume", "-s", orders, "orders", *options).exit_code == 2


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (("order",), "did you mean 'orders'?"),
        (("orders", "-p", "2"), "not 2"),
        (("orders", "-p", "0", "-o", "9"), "has offsets 0 to 3"),
    ],
)
def test_missing_topic_or_partition_is_reported(
    run: Run, orders: Path, arguments: tuple[str, ...], complaint: str
) -> None:
    result = run("consume", "-s", orders, *arguments)
    assert result.exit_code == 1
    assert result.stdout == ""
    assert complaint in result.stderr
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize("options", [("orders",), ("orders", "other"), ("orders", "-p", "0", "-o", "@-1h")])
def test_follow_prints_new_records(run: Run, orders: Path, options: tuple[str, ...]) -> None:
    """In one process, whose handles share the engine: the writer waits until the reader does."""
    with kafkalite.connect(orders) as store:
        store.topic("other")
        start = () if "-o" in options else ("-o", "latest")
        with on_wait(lambda: store.topic("orders").append(b"later", partition=0), once=False):
            result = run("consume", "-s", orders, *options, *start, "-F", "-n", 3)
    assert result.exit_code == 0
    assert result.stderr == ""
    assert len(result.stdout.splitlines()) == 3
    assert set(result.stdout.split()) == {"later"}


@pytest.mark.parametrize("start", ["latest", "earliest"])
def test_follow_follows_partitions_that_are_added(run: Run, orders: Path, start: str) -> None:
    def grow() -> None:
        with kafkalite.connect(orders) as own:
            topic = own.topic("orders")
            topic.alter(partitions=topic.partition_count + 1)
            topic.append(b"new", partition=topic.partition_count - 1)

    with on_wait(grow, once=False):
        result = run("consume", "-s", orders, "orders", "-o", start, "-F", "-n", 8, "--format", r"%p %v\n")
    assert result.exit_code == 0
    assert result.stderr == ""
    added = [line for line in result.stdout.splitlines() if line.endswith(" new")]
    assert len(added) >= 3
    assert min(int(line.split()[0]) for line in added) >= 2


def test_a_damaged_record_is_reported_with_its_location(run: Run, tmp_path: Path) -> None:
    path = tmp_path / "damaged.klite"  # not proved sound at the end: it is not
    with kafkalite.connect(path) as store:
        topic = store.topic("t")
        for number in range(5):
            topic.append(b"value %d " % number * 50)
    data = path.read_bytes()
    path.write_bytes(data.replace(b"value 2 value 2", b"value 2 vaXue 2"))
    result = run("consume", "-s", path, "t")
    assert result.exit_code == 1
    assert result.stderr.startswith("kafkalite: ")
    assert "Traceback" not in result.stderr


def test_relative_time_position(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store:
        store.topic("orders").append(b"recent", timestamp_ms=clock.now_ms() - 60_000)
    assert run("consume", "-s", orders, "orders", "-o", "@-2m").stdout == "recent\n"
    assert run("consume", "-s", orders, "orders", "-o", "@-30s").stdout == ""


def test_one_key_and_the_last_record_of_each(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        prices = store.topic("prices", partitions=2, key_index=True)
        prices.append_many([b"1", b"2", b"3", None], keys=[b"tea", b"cup", b"tea", b"pot"])
    assert run("consume", "-s", path, "prices", "--key", "tea").stdout == "1\n3\n"
    assert run("consume", "-s", path, "prices", "--key", "tea", "--latest").stdout == "3\n"
    assert run("consume", "-s", path, "prices", "--key", "pot", "--latest").stdout == ""
    assert sorted(run("consume", "-s", path, "prices", "--latest", "-f", r"%k=%v\n").stdout.split()) == [
        "cup=2",
        "tea=3",
    ]
    assert run("consume", "-s", path, "prices", "--latest", "--follow").exit_code == 2
