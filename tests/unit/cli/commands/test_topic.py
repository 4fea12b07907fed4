"""`kafkalite topic`."""

import json
import re
from pathlib import Path
from unittest.mock import ANY

import pytest

import kafkalite
from kafkalite.cli.commands import topic as module
from kafkalite.system import clock
from tests.kit.manual_clock import ManualClock
from tests.unit.cli.conftest import Run


def test_create_makes_store_and_topics(run: Run, layout_path: Path) -> None:
    result = run("topic", "create", "-s", layout_path, "a", "b", "-p", 3, "--durability", "interval",
                 "-c", "retention.ms=7", "-c", "max_message_bytes=500")  # fmt: skip
    assert result.exit_code == 0
    assert result.stdout == "a: created\nb: created\n"
    assert result.stderr == ""
    with kafkalite.connect(layout_path, create=False) as store:
        assert store.settings["durability"] == "interval"
        assert [store.topic(name).partition_count for name in store.topics()] == [3, 3]
        assert store.topic("a").settings["retention_ms"] == 7
        assert store.topic("b").settings["max_message_bytes"] == 500


def test_create_continues_after_a_failure_and_fails_at_the_end(run: Run, orders: Path) -> None:
    result = run("topic", "create", "-s", orders, "orders", "bad name", "new", "--json")
    assert result.exit_code == 1
    assert json.loads(result.stdout) == {"topic": "new", "result": "created"}
    first, second = result.stderr.splitlines()
    assert first.startswith("kafkalite: topic 'orders' exists")
    assert re.match(r"kafkalite: .*'bad name'.*not valid", second)


def test_create_if_not_exists_leaves_what_is_there(run: Run, orders: Path) -> None:
    result = run("topic", "create", "-s", orders, "orders", "-p", 9, "--if-not-exists")
    assert result.exit_code == 0
    assert result.stdout == "orders: exists\n"
    with kafkalite.connect(orders) as store:
        assert store.topic("orders").partition_count == 2


def test_create_refuses_another_durability_than_the_store_has(run: Run, orders: Path) -> None:
    result = run("topic", "create", "-s", orders, "new", "--durability", "none")
    assert result.exit_code == 1
    assert "durability='none'" in result.stderr


def test_list_matches_names_by_pattern(run: Run, orders: Path) -> None:
    run("topic", "create", "-s", orders, "offers")
    result = run("topic", "list", orders, "--match", "or*", "--json")
    assert json.loads(result.stdout) == {"topic": "orders", "partitions": 2, "records": 5, "bytes": ANY}


def test_describe_shows_settings_and_offsets(run: Run, orders: Path) -> None:
    result = run("topic", "describe", "-s", orders, "orders", "--json")
    described = json.loads(result.stdout)
    assert described["settings"]["retention_ms"] == -1
    assert described["partitions"] == [
        {"partition": 0, "beginning_offset": 0, "end_offset": 3, "records": 3},
        {"partition": 1, "beginning_offset": 0, "end_offset": 2, "records": 2},
    ]
    lines = [line.split() for line in run("topic", "describe", "-s", orders, "orders", "--all").stdout.splitlines()]
    for expected in (
        ["records", "5"],
        ["retention.ms", "-1"],
        ["key.index", "false"],
        ["0", "0", "3", "3"],
        ["1", "0", "2", "2"],
    ):
        assert expected in lines


def test_describe_hides_default_settings(run: Run, orders: Path) -> None:
    run("topic", "alter", orders, "orders", "-c", "retention.ms=5", "-c", "cleanup.policy=delete")
    lines = run("topic", "describe", orders, "orders").stdout.splitlines()
    assert [line.split() for line in lines if "." in line] == [["retention.ms", "5"]]


def test_describe_shows_all_topics_if_none_is_named(run: Run, orders: Path) -> None:
    run("topic", "create", orders, "refunds")
    shown = run("topic", "describe", orders, "--json").stdout.splitlines()
    assert [json.loads(line)["topic"] for line in shown] == ["orders", "refunds"]


def test_describe_continues_after_a_missing_topic(run: Run, orders: Path) -> None:
    result = run("topic", "describe", "-s", orders, "gone", "orders", "--json")
    assert result.exit_code == 1
    assert re.match(r"kafkalite: .*no topic 'gone'", result.stderr)
    assert json.loads(result.stdout)["topic"] == "orders"


def test_alter_changes_settings_under_either_name(run: Run, orders: Path) -> None:
    result = run("topic", "alter", "-s", orders, "orders", "-c", "retention.ms=5", "-c", "compression_type=zstd")
    assert result.exit_code == 0
    assert result.stdout == "orders: altered\n"
    with kafkalite.connect(orders) as store:
        settings = store.topic("orders").settings
        assert settings["retention_ms"] == 5
        assert settings["compression_type"] == "zstd"


def test_alter_adds_partitions_and_takes_none_away(run: Run, orders: Path) -> None:
    result = run("topic", "alter", "-s", orders, "orders", "--partitions", 5, "-c", "retention.ms=5", "--json")
    assert json.loads(result.stdout) == {"topic": "orders", "result": "altered"}
    for count in (5, 1):
        result = run("topic", "alter", "-s", orders, "orders", "-p", count)
        assert result.exit_code == 1
        assert result.stdout == ""
        assert re.match(r"kafkalite: topic 'orders' has 5 partitions.* more than 5", result.stderr)
        assert result.stderr.endswith(f"not {count}\n")
    assert run("topic", "alter", "-s", orders, "orders", "-p", 0).exit_code == 2
    with kafkalite.connect(orders) as store:
        topic = store.topic("orders")
        assert topic.partition_count == 5
        assert topic.settings["retention_ms"] == 5
        assert len(list(topic.read())) == 5


def test_alter_refuses_missing_and_unknown_settings(run: Run, orders: Path) -> None:
    assert run("topic", "alter", "-s", orders, "orders").exit_code == 2
    result = run("topic", "alter", "-s", orders, "orders", "-c", "retntion.ms=5")
    assert result.exit_code == 1
    assert "did you mean 'retention_ms'?" in result.stderr


def test_delete_does_not_prompt_without_a_terminal(run: Run, orders: Path) -> None:
    assert run("topic", "delete", "-s", orders, "orders").stdout == "orders: deleted\n"
    with kafkalite.connect(orders) as store:
        assert store.topics() == []


@pytest.mark.parametrize(("answer", "left"), [("y\n", []), ("n\n", ["orders"]), ("\n", ["orders"])])
def test_delete_prompts_for_confirmation(
    run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch, answer: str, left: list[str]
) -> None:
    monkeypatch.setattr(module, "is_interactive", lambda: True)
    result = run("topic", "delete", "-s", orders, "orders", input=answer)
    assert result.exit_code == 0
    assert re.search(r"'orders'.* 5 records\?", result.stderr)
    with kafkalite.connect(orders) as store:
        assert store.topics() == left


def test_delete_with_yes_does_not_prompt(run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "is_interactive", lambda: True)
    assert run("topic", "delete", "-s", orders, "orders", "--yes").stderr == ""


def test_trim_deletes_the_oldest_records(run: Run, orders: Path) -> None:
    result = run("topic", "trim", orders, "orders", "--before", "-1", "--yes")
    assert result.exit_code == 0
    assert result.stdout == "orders: 3 records deleted\n"
    with kafkalite.connect(orders) as store:
        assert store.topic("orders").beginning_offsets() == {0: 2, 1: 1}
    result = run("topic", "trim", orders, "orders", "--before", "latest", "-p", "0", "--json")
    assert result.exit_code == 0
    assert json.loads(result.stdout)["result"] == "1 record deleted"
    assert run("topic", "trim", orders, "orders", "--before", "1", "-p", "7").exit_code == 1


def test_a_large_store_shows_offsets_and_says_so(run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    exact = run("topic", "list", orders).stdout
    monkeypatch.setattr("kafkalite.cli.counts.MAX_BATCHES", 1)
    assert run("topic", "list", orders).stdout == exact.replace("RECORDS", "OFFSETS") != exact


def test_scheduled_records_are_produced_listed_and_consumed(run: Run, orders: Path, manual_clock: ManualClock) -> None:
    run("topic", "create", orders, "mails")

    scheduled = run("produce", orders, "mails", "--delay", "5m", "-k", "k", input="one\ntwo \x1b\n")
    assert scheduled.exit_code == 0
    bad_delay = run("produce", orders, "mails", "--delay", "soon", input="three\n")
    assert bad_delay.exit_code == 2

    assert run("topic", "scheduled", orders, "mails", "--count").stdout == "2\n"
    listed = run("topic", "scheduled", orders, "mails")
    assert [line.split("  ")[-1] for line in listed.stdout.splitlines()] == ["VALUE", "one", "two \ufffd"]
    assert "the first 1 of 2" in run("topic", "scheduled", orders, "mails", "-n", 1).stderr

    due_ms = clock.now_ms() + 300_000
    assert json.loads(run("topic", "scheduled", orders, "mails", "-n", 1, "--json").stdout) == {
        "topic": "mails", "partition": 0, "deliver_at_ms": due_ms, "timestamp_ms": due_ms, "key": "k", "value": "one",
        "headers": [], "schedule_id": listed.stdout.splitlines()[1].split()[0],
    }  # fmt: skip

    schedule_id = run("produce", orders, "mails", "--delay", "5m", input="canceled\n").stderr.split()[-1]
    canceled = run("topic", "cancel", orders, "mails", schedule_id)
    assert canceled.stdout == f"{schedule_id}: canceled\n"
    for refused, reason in (schedule_id, "is not scheduled"), ("7", "is not valid"):
        result = run("topic", "cancel", orders, "mails", refused)
        assert result.exit_code == 1
        assert reason in result.stderr

    # The records become visible only when they are due.
    assert run("consume", orders, "mails").stdout == ""
    manual_clock.advance(300)
    assert run("consume", orders, "mails").stdout == "one\ntwo \x1b\n"


def test_repartition_warns_about_keys_from_another_partitioner(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        for partition in (0, 1):
            store.topic("t", partitions=2).append(b"x", key=b"k", partition=partition)
    assert "murmur2_random" in run("topic", "repartition", path, "t", "--partitions", 4).stderr


def test_repartition_keeps_a_key_together(run: Run, path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("t").append_many([b"%d" % number for number in range(20)], keys=[b"a", b"b"] * 10)
        assert run("topic", "repartition", path, "t", "--partitions", 4).exit_code == 1
    for count in (4, 3):
        assert run("topic", "repartition", path, "t", "--partitions", count).stdout == f"t: {count} partitions\n"
        assert run("consume", path, "t", "--key", "b").stdout.split() == [str(number) for number in range(1, 20, 2)]
