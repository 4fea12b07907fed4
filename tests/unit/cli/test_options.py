"""Which store a subcommand works on, and other options that subcommands share."""

import re
from pathlib import Path

import pytest

import kafkalite
from kafkalite.cli.options import get_topic, open_store
from kafkalite.errors import StorePermissionError
from tests.unit.cli.conftest import Run


def test_store_is_the_first_argument_an_option_or_the_environment(run: Run, orders: Path) -> None:
    expected = "TOPIC   PARTITIONS  RECORDS   SIZE\norders           2        5  256 B\n"
    for arguments, environment in [
        ((orders,), {}),
        (("--store", orders), {}),
        (("-s", orders), {}),
        ((), {"KAFKALITE_STORE": str(orders)}),
        ((orders,), {"KAFKALITE_STORE": "/nowhere/else.klite"}),
        (("--store", orders), {"KAFKALITE_STORE": "/nowhere/else.klite"}),
        ((orders, "--store", orders), {}),
    ]:
        result = run("topic", "list", *arguments, env=environment)
        assert result.exit_code == 0
        assert result.stdout == expected


def test_store_is_distinguished_from_topics(run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(orders.parent)
    with kafkalite.connect("shop") as other:
        other.topic("orders").append(b"other")
    here = {"KAFKALITE_STORE": "shop.klite"}
    there = {"KAFKALITE_STORE": "shop"}
    for arguments, environment, expected in [
        (("shop.klite", "orders"), {}, b"a"),
        (("shop", "orders"), {}, b"other"),
        (("orders",), here, b"a"),
        (("shop.klite", "orders"), there, b"a"),
        (("./shop", "orders"), here, b"other"),
        (("orders", "-s", "shop.klite"), there, b"a"),
        (("-n", "1", "shop.klite", "orders"), there, b"a"),
    ]:
        result = run("consume", *arguments, "-n1", env=environment)
        assert result.exit_code == 0
        assert result.output == expected.decode() + "\n"


@pytest.mark.parametrize(
    ("arguments", "environment", "complaint"),
    [
        (("consume", "orders"), {}, "no store was specified"),
        (("consume", "shop.klite"), {}, "Missing argument 'TOPIC...'"),
        (("topic", "create", "orders", "refunds"), {}, "no store was specified"),
        (("backup", "shop.klite"), {}, "Missing argument 'TARGET'"),
        (("group", "seek", "billing", "-o", "0"), {}, "no store was specified"),
        (("consume", "shop", "orders"), {"KAFKALITE_STORE": "shop.klite"}, "no topic 'shop'"),
    ],
)
def test_arguments_that_lack_something_are_refused_and_create_nothing(
    run: Run, orders: Path, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...], environment: dict[str, str],
    complaint: str,
) -> None:  # fmt: skip
    monkeypatch.chdir(orders.parent)
    before = sorted(orders.parent.iterdir())
    result = run(*arguments, env=environment)
    assert result.exit_code != 0
    assert complaint in " ".join(result.stderr.split())
    assert sorted(orders.parent.iterdir()) == before


def test_argument_count_determines_whether_the_store_is_given(run: Run, orders: Path, tmp_path: Path) -> None:
    assert run("backup", orders, tmp_path / "a.klite").exit_code == 0
    assert run("backup", tmp_path / "b.klite", env={"KAFKALITE_STORE": str(orders)}).exit_code == 0
    assert run("backup", "-s", orders, tmp_path / "c.klite").exit_code == 0
    result = run("backup", "-s", orders, tmp_path / "a.klite", tmp_path / "d.klite")
    assert result.exit_code == 2
    assert "two stores were specified" in result.stderr


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        ((), "no store was specified"),
        (("a.klite", "--store", "b.klite"), "two stores were specified"),
        ((":memory:",), "inside one process"),
        (("--store", ""), "no store was specified"),
    ],
)
def test_invalid_store_argument_is_a_usage_error(run: Run, arguments: tuple[str, ...], complaint: str) -> None:
    result = run("info", *arguments)
    assert result.exit_code == 2
    assert complaint in " ".join(result.stderr.split())


COMMANDS = [
    ("info",), ("topic", "list"), ("log", "dump"), ("log", "verify"), ("consume", "orders"), ("produce", "orders"),
    ("topic", "describe", "orders"), ("topic", "delete", "orders"),
    ("topic", "alter", "orders", "-c", "retention.ms=1"),
]  # fmt: skip


@pytest.mark.parametrize("subcommand", COMMANDS, ids=" ".join)
def test_commands_do_not_create_a_missing_store(run: Run, tmp_path: Path, subcommand: tuple[str, ...]) -> None:
    result = run(*subcommand, "--store", tmp_path / "absent.klite")
    assert result.exit_code == 1
    assert re.match(r"kafkalite: .*no store", result.stderr)
    assert result.stderr.count("\n") == 1
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("subcommand", COMMANDS, ids=" ".join)
def test_a_file_that_is_not_a_store_is_refused_and_untouched(
    run: Run, tmp_path: Path, subcommand: tuple[str, ...]
) -> None:
    path = tmp_path / "mine.txt"
    path.write_bytes(b"precious" * 2000)
    result = run(*subcommand, "--store", path)
    assert result.exit_code == 1
    assert "not a kafkalite store" in result.stderr
    assert path.read_bytes() == b"precious" * 2000


def test_missing_topic_error_lists_existing_topics(orders: Path) -> None:
    with open_store(str(orders), write=True) as store:
        with pytest.raises(Exception, match=r"did you mean 'orders'?"):
            get_topic(store, "order")
        with pytest.raises(Exception, match=r"the topics are orders$"):
            get_topic(store, "zebra")
        for number in range(12):
            store.topic(f"topic-{number}")
        with pytest.raises(Exception, match=r"topic-6 …$"):
            get_topic(store, "zebra")


def test_store_without_topics_says_how_to_make_one(path: Path) -> None:
    kafkalite.connect(path).close()
    with open_store(str(path)) as store, pytest.raises(Exception, match="it has none"):
        get_topic(store, "zebra")


def test_reading_commands_open_the_store_read_only(orders: Path) -> None:
    with open_store(str(orders)) as store, pytest.raises(StorePermissionError):
        store.topic("orders").append(b"x")


@pytest.mark.parametrize("pair", ["retention.ms", "=5", ""])
def test_setting_without_value_is_a_usage_error(run: Run, orders: Path, pair: str) -> None:
    assert run("topic", "alter", "-s", orders, "orders", "-c", pair).exit_code == 2


def test_a_cluster_gets_its_login_from_a_file(run: Run, orders: Path, tmp_path: Path) -> None:
    login = tmp_path / "login.properties"
    login.write_text("security.protocol=SASL_PLAINTEXT\nsasl.username=alice\nsasl.password=open sesame\n")
    with kafkalite.connect(orders) as store:
        store.admin.add_user("alice", "open sesame")
        with kafkalite.serve(store, port=0) as server:
            command = "topic", "list", f"kafka://{server.bootstrap}"
            assert "orders" in run(*command, "--command-config", login).stdout
            assert "orders" in run(*command, env={"KAFKALITE_COMMAND_CONFIG": str(login)}).stdout


def test_a_wrong_line_of_a_login_is_not_printed(run: Run, tmp_path: Path) -> None:
    login = tmp_path / "login.properties"
    login.write_text("sasl.username=alice\nsasl.password: sesame\n")
    result = run("topic", "list", "kafka://host", "--command-config", login)
    assert result.exit_code == 2
    assert "line 2" in result.stderr
    assert "sesame" not in result.stderr


@pytest.mark.parametrize(
    "arguments",
    [
        ("cluster", "status", "127.0.0.1:1", "--secret"),
        ("cluster", "run", "data/", "--name", "a", "--peers", "a=127.0.0.1:1", "--secret"),
        ("cluster", "secret", "new.pem", "--peers", "a=127.0.0.1:1", "--from"),
        ("serve", "shop.klite", "--tls-cert"),
        ("serve", "shop.klite", "--tls-key"),
        ("metrics", "shop.klite", "--tls-cert"),
        ("metrics", "shop.klite", "--tls-key"),
    ],
    ids=lambda arguments: f"{arguments[0]} {arguments[1]} {arguments[-1]}",
)
def test_an_empty_path_of_a_secret_is_refused(
    run: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, arguments: tuple[str, ...]
) -> None:
    monkeypatch.chdir(tmp_path)

    # This is what a shell passes for "$SECRET" if the variable is not set.
    result = run(*arguments, "")

    assert result.exit_code == 2
    assert arguments[-1] in result.stderr
    assert "the path is empty" in result.stderr
    assert list(tmp_path.iterdir()) == []
