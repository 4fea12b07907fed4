"""`kafkalite group`: what it shows of groups, and what it changes."""

import json
from pathlib import Path

import pytest

import kafkalite
from kafkalite.metrics import StoreCollector
from tests.unit.cli.conftest import Run
from tests.unit.console.kit import api_of


@pytest.fixture
def billed(orders: Path) -> Path:
    """The store `orders` with a group that has read all of partition 0 and nothing of partition 1."""
    with kafkalite.connect(orders) as store:
        topic = store.topic("orders")
        with store.consumer_group("billing", [topic], enable_auto_commit=False) as group:
            group.poll(timeout=0)
            group.commit({kafkalite.TopicPartition("orders", 0): 3, kafkalite.TopicPartition("orders", 1): 0})
    return orders


def offsets(run: Run, path: Path, name: str = "billing") -> list[int | None]:
    described = json.loads(run("group", "describe", "-s", path, name, "--json").stdout)
    return [partition["committed"] for partition in described["partitions"]]


def test_list_shows_state_members_and_lag(run: Run, billed: Path) -> None:
    done = run("group", "list", billed)
    assert done.exit_code == 0
    assert done.stdout.split() == ["GROUP", "TYPE", "STATE", "MEMBERS", "LAG", "billing", "Consumer", "Empty", "0", "2"]
    assert json.loads(run("group", "list", billed, "--json").stdout) == {
        "group": "billing", "type": "Consumer", "state": "Empty", "stalled": False, "members": 0, "lag": 2
    }  # fmt: skip


def test_config_changes_and_shows_the_settings_of_a_future_group(run: Run, orders: Path) -> None:
    command = "group", "config", "-s", orders, "mailers"
    done = run(*command, "-c", "share.auto.offset.reset=latest", "-c", "share.delivery.count.limit=5")
    assert [line.split()[-1] for line in done.stdout.splitlines()] == ["latest", "5"]
    with kafkalite.connect(orders) as store, store.share_group("mailers", "orders") as group:
        assert group.poll(timeout=0) == []
    assert run(*command, "-c", "share.auto.offset.reset=latest", "--reset", "share.auto.offset.reset").exit_code == 2
    assert run(*command, "--reset", "share.auto.offset.reset").exit_code == 0
    shown = json.loads(run(*command, "--json").stdout)
    assert shown == {"group": "mailers", "settings": {"share_delivery_count_limit": 5}}


def test_store_without_groups_has_an_empty_list(run: Run, orders: Path) -> None:
    assert run("group", "list", orders).stdout.split() == ["GROUP", "TYPE", "STATE", "MEMBERS", "LAG"]
    assert run("group", "list", orders, "--json").stdout == ""


def test_describe_shows_members_and_assignments(run: Run, billed: Path) -> None:
    with (
        kafkalite.connect(billed) as store,
        store.consumer_group("billing", ["orders"], client_id="bill", group_instance_id="desk") as group,
    ):
        next(group.records(until="end", timeout=0))
        text = run("group", "describe", "-s", billed, "billing").stdout
        described = json.loads(run("group", "describe", "-s", billed, "billing", "--json").stdout)
    (member,) = described["members"]
    assert described["state"] == "Stable"
    assert described["lag"] == 2
    assert member["client"] == "bill"
    assert member["instance"] == "desk"
    assert member["epoch"] == described["epoch"]
    assert member["partitions"] == ["orders-0", "orders-1"]
    assert [(row["committed"], row["end"], row["lag"], row["owner"]) for row in described["partitions"]] == [
        (3, 3, 0, member["member"]), (0, 2, 2, member["member"]),
    ]  # fmt: skip
    assert member["member"] in text
    assert "desk" in text


def test_describe_shows_a_share_group_with_start_offsets_and_records_in_flight(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store, store.share_group("billing", ["orders"]) as group:
        group.accept(next(group.records(until="end")))
        group.poll(max_records=1)
        text = run("group", "describe", "-s", orders, "billing").stdout
        described = json.loads(run("group", "describe", "-s", orders, "billing", "--json").stdout)
    assert described["type"] == "Share"
    assert described["state"] == "Stable"
    assert described["lag"] == 4
    assert len(described["members"]) == 1
    assert sum(partition["in_flight"] for partition in described["partitions"]) == 1
    assert "TOPIC PARTITION START END LAG IN-FLIGHT DELAYED" in " ".join(text.split())


def test_describe_shows_all_groups_if_none_is_named(run: Run, billed: Path) -> None:
    assert run("group", "describe", billed).stdout == run("group", "describe", billed, "billing").stdout


def test_unknown_group_is_reported_and_the_others_are_shown(run: Run, billed: Path) -> None:
    done = run("group", "describe", "-s", billed, "nobody", "billing")
    assert done.exit_code == 1
    assert "no group 'nobody'" in done.stderr
    assert "billing" in done.stdout


@pytest.mark.parametrize(
    ("place", "expected"),
    [
        ("earliest", [0, 0]),
        ("latest", [3, 2]),
        ("1", [1, 1]),
        ("-1", [2, 1]),
        ("@1970-01-01T00:00:02.500", [2, 0]),
        ("@1970-01-01T00:00:04.500", [3, 1]),
        ("@-1h", [3, 2]),
    ],
)
def test_seek_to_each_kind_of_position(run: Run, billed: Path, place: str, expected: list[int]) -> None:
    done = run("group", "seek", "-s", billed, "billing", "-o", place)
    assert done.exit_code == 0, done.stderr
    assert offsets(run, billed) == expected


def test_seek_of_one_partition_leaves_the_others(run: Run, billed: Path) -> None:
    done = run("group", "seek", "-s", billed, "billing", "-t", "orders", "-p", "0", "-o", "1", "--json")
    assert json.loads(done.stdout) == {"topic": "orders", "partition": 0, "before": 3, "offset": 1}
    assert offsets(run, billed) == [1, 0]


def test_dry_run_of_seek_changes_nothing(run: Run, billed: Path) -> None:
    done = run("group", "seek", "-s", billed, "billing", "-o", "earliest", "--dry-run")
    assert done.stdout.split()[4:8] == ["orders", "0", "3", "0"]
    assert offsets(run, billed) == [3, 0]


def test_seek_creates_a_missing_group(run: Run, orders: Path) -> None:
    assert run("group", "seek", "-s", orders, "new", "-t", "orders", "-o", "latest").exit_code == 0
    assert offsets(run, orders, "new") == [3, 2]
    done = run("group", "seek", "-s", orders, "other", "-o", "latest")
    assert done.exit_code == 1
    assert "no group 'other'" in done.stderr


@pytest.mark.parametrize(
    ("given", "why"),
    [
        (["-t", "order", "-o", "1"], "did you mean 'orders'?"),
        (["-t", "orders", "-p", "7", "-o", "1"], "no partition 7"),
        (["-t", "orders", "-p", "0", "-o", "99"], "has offsets 0 to 3"),
    ],
)
def test_an_invalid_seek_changes_nothing(run: Run, billed: Path, given: list[str], why: str) -> None:
    done = run("group", "seek", "-s", billed, "billing", *given)
    assert done.exit_code == 1
    assert why in done.stderr
    assert offsets(run, billed) == [3, 0]


def test_seek_and_delete_are_refused_while_there_are_members(run: Run, billed: Path) -> None:
    with kafkalite.connect(billed) as store, store.consumer_group("billing", ["orders"]):
        for subcommand in (
            ["seek", "-s", billed, "billing", "-o", "earliest"],
            ["delete", "-s", billed, "billing", "--yes"],
        ):
            done = run("group", *subcommand)
            assert done.exit_code == 1
            assert "stop them" in done.stderr
    assert offsets(run, billed) == [3, 0]


def test_delete_removes_the_group_and_its_offsets(run: Run, billed: Path) -> None:
    done = run("group", "delete", "-s", billed, "nobody", "billing")
    assert done.exit_code == 1
    assert done.stdout == "billing: deleted\n"
    assert "no group 'nobody'" in done.stderr
    assert run("group", "list", billed, "--json").stdout == ""
    with kafkalite.connect(billed) as store, store.consumer_group("billing", ["orders"]) as group:
        assert sum(1 for _ in group.records(until="end")) == 5  # from the beginning again


@pytest.mark.real_time
def test_lag_is_the_same_everywhere(run: Run, orders: Path) -> None:
    """As in kafka-consumer-groups.sh and kafka_exporter, a partition without a committed offset has no lag."""
    with kafkalite.connect(orders) as store:
        store.admin.alter_offsets("billing", {kafkalite.TopicPartition("orders", 0): 2})
        assert store.admin.groups("billing")[0].lag == 1
        metrics = {
            family.name: [sample.value for sample in family.samples] for family in StoreCollector(store).collect()
        }
        assert metrics["kafka_consumergroup_lag"] == [1, -1]
        assert metrics["kafka_consumergroup_lag_sum"] == [1]
        with api_of(store) as api:
            assert api("group", group="billing")["lag"] == 1
            assert [row["lag"] for row in api("offsets", group="billing")["rows"]] == [1, None]
            assert [row["lag"] for row in api("groups", topic="orders")["rows"]] == [1]
    assert json.loads(run("group", "list", orders, "--json").stdout)["lag"] == 1
    lines = [line.split() for line in run("group", "describe", "-s", orders, "billing").stdout.splitlines()]
    assert ["lag", "1"] in lines
    assert [line[4] for line in lines if line[:1] == ["orders"]] == ["1", "-"]


def test_deleting_the_state_of_resend_warns(run: Run, orders: Path) -> None:
    with kafkalite.connect(orders) as store:
        store.topic("orders.skipped")
        store.admin.alter_offsets("resend-orders", {kafkalite.TopicPartition("orders", 0): 1})

    assert "resent again" in run("group", "delete", "-s", orders, "resend-orders").stderr
    assert "no longer offered" in run("topic", "delete", orders, "orders.skipped").stderr
