"""The fixture that the pytest plugin gives to a user's tests, checked through nested runs of pytest."""

from importlib.metadata import entry_points

import pytest

import kafkalite
from tests.unit.pytest_plugin_kit import outcomes

pytest_plugins = ["pytester"]


def test_pytest_finds_it_by_its_entry_point() -> None:
    plugins = [entry.value for entry in entry_points(group="pytest11") if entry.name == "kafkalite"]
    assert set(plugins) == {"kafkalite.pytest_plugin"}


def test_store_fixture_works_and_passes_check(kafkalite_store: kafkalite.Store) -> None:
    orders = kafkalite_store.topic("orders", partitions=2, key=str, value=int)
    orders.append(1, key="alice")
    with kafkalite_store.producer() as producer:
        producer.send(orders, 2, key="alice")
    assert [record.value for record in orders.read()] == [1, 2]
    assert kafkalite_store.settings["durability"] == "commit"


def test_a_server_lets_kafkas_clients_work_on_the_store(
    kafkalite_store: kafkalite.Store, kafkalite_server: kafkalite.ControlledServer
) -> None:
    confluent_kafka = pytest.importorskip("confluent_kafka", reason="needs the extra `test`")
    producer = confluent_kafka.Producer({"bootstrap.servers": kafkalite_server.bootstrap})
    producer.produce("orders", b"tea", key=b"alice")
    assert producer.flush(60) == 0
    assert [(record.key, record.value) for record in kafkalite_store.topic("orders").read()] == [(b"alice", b"tea")]


def test_each_test_has_an_empty_store_of_its_own_that_is_gone_afterwards(pytester: pytest.Pytester) -> None:
    code = """
        import pytest
        paths = []

        @pytest.mark.parametrize("turn", [1, 2])
        def test_empty(kafkalite_store, turn):
            assert kafkalite_store.topics() == []
            kafkalite_store.topic("orders").append(b"1")
            assert not any(path.exists() for path in paths)
            paths.append(kafkalite_store.path)

        def test_gone():
            assert len(set(paths)) == 2 and not any(path.exists() for path in paths)
    """
    assert outcomes(pytester, code)[0] == {"passed": 3}


def test_damage_is_an_error_of_the_test_that_left_it(pytester: pytest.Pytester) -> None:
    code = """
        def test_damages(kafkalite_store):
            kafkalite_store.topic("orders").append(b"a value to be found")
            segment, = kafkalite_store.path.glob("*.segment")
            data = segment.read_bytes()
            with segment.open("r+b") as file:
                file.seek(data.index(b"a value"))
                file.write(b"X")
    """
    counts, said = outcomes(pytester, code)
    assert counts == {"passed": 1, "errors": 1}
    assert "damaged store: " in said
    assert "followed only to" in said


def test_what_a_producer_could_not_deliver_is_an_error_of_the_test(pytester: pytest.Pytester) -> None:
    code = """
        def test_sends(kafkalite_store):
            orders = kafkalite_store.topic("orders")
            producer = kafkalite_store.producer(linger_ms=60_000)
            producer.send(orders, b"1")
            kafkalite_store.delete_topic("orders")
            globals()["kept"] = producer
    """
    counts, said = outcomes(pytester, code)
    assert counts == {"passed": 1, "errors": 1}
    assert "DeliveryError" in said


def test_a_test_may_close_its_store(pytester: pytest.Pytester) -> None:
    code = """
        def test_closes(kafkalite_store):
            kafkalite_store.topic("orders").append(b"1")
            kafkalite_store.close()
    """
    assert outcomes(pytester, code)[0] == {"passed": 1}


def test_a_test_that_names_no_fixture_opens_nothing(pytester: pytest.Pytester, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise AssertionError("a store was opened")

    monkeypatch.setattr(kafkalite, "connect", refuse)
    assert outcomes(pytester, "def test_nothing():\n    pass\n")[0] == {"passed": 1}
    assert outcomes(pytester, "def test_store(kafkalite_store):\n    pass\n")[0] == {"errors": 1}


def test_fixture_is_listed_with_its_description(pytester: pytest.Pytester) -> None:
    said = str(pytester.runpytest_inprocess("--fixtures", "-p", "no:cacheprovider").stdout)
    assert "kafkalite_store" in said
    assert "Provide a new, empty store for one test" in said
