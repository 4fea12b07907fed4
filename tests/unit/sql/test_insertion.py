"""INSERT INTO … EMIT CHANGES writes each result exactly once, however the statement is stopped."""

import datetime as dt
import gc
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, OffsetOutOfRangeError, ProducerFencedError, QueryError, UnsupportedError
from kafkalite.local.groups.admin import STATEMENT_GROUP

pytest.importorskip("duckdb")

from kafkalite.backend.operation import Append, Operation
from kafkalite.formats.records import control, native
from kafkalite.formats.tables.readers import offset_ranges
from kafkalite.system import clock
from tests.kit.manual_clock import until
from tests.unit.sql.kit import LARGE, TOTALS, catch_up, latest

pytestmark = pytest.mark.store("memory")

Open = Callable[..., kafkalite.Store]


def test_all_columns_copy_records_as_they_are(store: kafkalite.Store) -> None:
    orders = store.topic("orders", partitions=2, value=kafkalite.JSON)
    orders.append({"amount": 60, "x": [1]}, key=b"a", headers={"h": b"\xff"}, timestamp_ms=5)
    orders.append({"amount": 5}, key=b"b")
    assert catch_up(store, LARGE) == {"read": 2, "written": 1, "lag": 0}
    orders.append({"amount": 70}, key=b"c")
    assert catch_up(store, LARGE) == {"read": 1, "written": 1, "lag": 0}
    assert catch_up(store, f"{LARGE} -- again") == {"read": 0, "written": 0, "lag": 0}
    large = store.topic("large")
    assert large.partition_count == 2
    first, second = sorted(large.read(), key=lambda record: record.key or b"")
    assert first[3:] == (5, b"a", b'{"amount":60,"x":[1]}', (("h", b"\xff"),))
    assert second.key == b"c"


def test_lag_is_0_after_a_transaction_of_a_kafka_client(store: kafkalite.Store) -> None:
    """Such a transaction ends with a marker, which is no record and has an offset."""
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"amount": 60})
    marker = control.encode(control.COMMIT, producer_id=5, producer_epoch=0, coordinator_epoch=0, timestamp_ms=1)
    engine_of(store).commit(Operation([Append(orders._state.log_id(0), marker)]))
    assert catch_up(store, LARGE) == {"read": 1, "written": 1, "lag": 0}
    assert catch_up(store, LARGE) == {"read": 0, "written": 0, "lag": 0}
    assert [group.lag for group in store.admin.groups()] == [0]


def test_other_columns_become_json(store: kafkalite.Store) -> None:
    @dataclass
    class Seen:
        at: dt.datetime
        x: list[int]
        ratio: float | None

    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"x": [1, 2], "n": 0.0}, key=b"a", timestamp_ms=1500)
    text = """INSERT INTO seen SELECT _timestamp AS at, x, n / 0 AS ratio, upper(_key) AS _key, _timestamp,
        map{'from': 'orders'} AS _headers FROM orders EMIT CHANGES"""
    catch_up(store, text)
    (record,) = store.topic("seen", value=Seen).read()
    assert record.value == Seen(dt.datetime(1970, 1, 1, 0, 0, 1, 500_000, dt.UTC), [1, 2], None)
    assert record.key == b"A"
    assert record.timestamp_ms == 1500
    assert record.headers == (("from", b"orders"),)
    catch_up(store, "INSERT INTO raw SELECT _value, _key FROM orders EMIT CHANGES")
    assert [record.value for record in store.topic("raw").read()] == [b'{"x":[1,2],"n":0.0}']


def test_groups_continue_where_they_stopped(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append_many([{"item": "tea", "amount": 1}, {"item": "pot", "amount": 2}, {"item": "tea", "amount": 3}])
    catch_up(store, TOTALS)
    orders.append_many([{"item": "tea", "amount": 5}])
    catch_up(store, TOTALS)
    assert latest(store, "totals") == {
        b"tea": {"item": "tea", "n": 3, "total": 9, "last": 3},
        b"pot": {"item": "pot", "n": 1, "total": 2, "last": 1},
    }
    (group,) = store.admin.groups()
    assert f"_{group.group_id}" in store.topics()
    assert group.lag == 0


def test_records_are_joined_when_they_are_handled(store: kafkalite.Store) -> None:
    """Also those that arrive while no process runs the statement."""
    customers = store.topic("customers", value=kafkalite.JSON, cleanup_policy="compact")
    orders = store.topic("orders", value=kafkalite.JSON)
    text = """
        INSERT INTO sent SELECT o.*, city FROM orders o LEFT JOIN customers ON o._key = customers._key EMIT CHANGES
    """
    customers.append({"city": "Oslo"}, key=b"alice")
    orders.append({"amount": 1}, key=b"alice", timestamp_ms=5)
    assert catch_up(store, text) == {"read": 1, "written": 1, "lag": 0}
    orders.append_many([{"amount": 2}, {"amount": 3}], keys=[b"alice", b"bob"])
    customers.append({"city": "Rome"}, key=b"alice")
    assert catch_up(store, text) == {"read": 2, "written": 2, "lag": 0}
    sent = list(store.topic("sent", value=kafkalite.JSON).read())
    assert [(record.key, record.value) for record in sent] == [
        (b"alice", {"amount": 1, "city": "Oslo"}),
        (b"alice", {"amount": 2, "city": "Rome"}),
        (b"bob", {"amount": 3, "city": None}),
    ]
    assert sent[0].timestamp_ms == 5


def test_a_query_survives_the_loss_of_its_group_but_not_of_its_state(store: kafkalite.Store) -> None:
    """Apache Kafka deletes the offsets of a group that has not committed for a week."""
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"item": "tea", "amount": 1})
    catch_up(store, TOTALS)
    (group,) = store.admin.groups()
    store.admin.delete_group(group.group_id)
    orders.append({"item": "tea", "amount": 1})
    assert catch_up(store, TOTALS)["read"] == 1
    assert latest(store, "totals")[b"tea"]["n"] == 2
    store.admin.alter_offsets(group.group_id, {kafkalite.TopicPartition("orders", 0): 1})
    with pytest.raises(OffsetOutOfRangeError, match="count records twice"):
        catch_up(store, TOTALS)
    store.delete_topic(f"_{group.group_id}")
    with pytest.raises(QueryError, match=r"state .*was deleted"):
        catch_up(store, TOTALS)


@pytest.mark.real_time  # `now()` is the system's clock
def test_now_is_the_time_of_the_first_run(store: kafkalite.Store) -> None:
    """Or records that arrive while no process runs it would be left out."""
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"n": 0}, timestamp_ms=0)
    text = "INSERT INTO later SELECT * FROM orders WHERE _timestamp > now() EMIT CHANGES"
    catch_up(store, text)
    later_ms = clock.now_ms() + 1
    orders.append({"n": 1}, timestamp_ms=later_ms)
    until(lambda: clock.now_ms() > later_ms, "the record is in the past")
    catch_up(store, text)
    assert [record.value for record in store.topic("later").read()] == [b'{"n":1}']


def test_a_group_without_a_name_has_a_key(store: kafkalite.Store) -> None:
    """A compacted target refuses records without one, and the statement could never continue."""
    store.topic("orders", value=kafkalite.JSON).append_many([{"item": None, "amount": 1}, {"item": "tea", "amount": 2}])
    store.topic("totals", cleanup_policy="compact")
    catch_up(store, TOTALS)
    assert {key: row["total"] for key, row in latest(store, "totals").items()} == {b"[null]": 1, b"tea": 2}


def test_the_target_is_found_in_any_case(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"amount": 60})
    store.topic("large")
    catch_up(store, LARGE.replace("large", "LARGE"))
    assert store.topics() == ["_sql", f"_{store.admin.groups()[0].group_id}", "large", "orders"]
    with pytest.raises(ConfigError, match="own results"):
        store.sql("INSERT INTO Orders SELECT * FROM orders EMIT CHANGES")


def test_a_group_keeps_its_key_when_others_have_fractions(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    text = "INSERT INTO stars SELECT stars, count(*) AS n FROM orders GROUP BY stars EMIT CHANGES"
    for value in (4, 4.5, 4):
        orders.append({"stars": value})
        catch_up(store, text)
    assert {key: row["n"] for key, row in latest(store, "stars").items()} == {b"4": 2, b"4.5": 1}


def test_groups_keep_their_fractions(store: kafkalite.Store) -> None:
    """Also when the records of the next run have none."""
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"item": "tea", "amount": 1.5})
    text = """
        INSERT INTO totals SELECT item, amount > 1 AS large, sum(amount) AS total
        FROM orders GROUP BY ALL EMIT CHANGES
    """
    catch_up(store, text)
    orders.append_many([{"item": "tea", "amount": 2}] * 600)
    orders.delete_records({0: 1})
    for _ in range(2):
        catch_up(store, text)
    orders.append({"item": "tea", "amount": 3})
    catch_up(store, text)
    assert latest(store, "totals")[b'["tea",true]']["total"] == 1204.5


def test_a_second_run_takes_over(store: kafkalite.Store) -> None:
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"amount": 60})
    first = store.sql(LARGE)
    second = store.sql(LARGE)
    assert next(first)["read"] == 0
    assert next(first)["read"] == 1
    assert next(second)["lag"] == 0
    orders.append({"amount": 61})
    with pytest.raises(ProducerFencedError):
        next(first)
    assert next(second)["written"] == 1
    assert len(list(store.topic("large").read())) == 2


def test_invalid_statements_are_refused(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"amount": 60})
    with pytest.raises(ConfigError, match="own results"):
        store.sql("INSERT INTO orders SELECT * FROM orders EMIT CHANGES")
    with pytest.raises(UnsupportedError, match="LIMIT"):
        store.sql(f"{LARGE} LIMIT 3")
    for column in ("'x' AS _headers", "5 AS _timestamp"):
        with pytest.raises(QueryError, match=r"the record.*cast it"):
            store.sql(f"INSERT INTO x SELECT {column} FROM orders EMIT CHANGES")
    with pytest.raises(QueryError, match=r"two columns .*'n'"):
        store.sql("INSERT INTO x SELECT amount AS n, _offset AS N FROM orders EMIT CHANGES")
    with pytest.raises(UnsupportedError, match="EMIT CHANGES"):
        store.sql("INSERT INTO large SELECT * FROM orders")


@pytest.mark.parametrize("columns", ["*", "amount, _timestamp"])
def test_a_record_without_a_timestamp_gets_the_current_time(store: kafkalite.Store, columns: str) -> None:
    log_id = store.topic("orders")._state.log_id(0)
    engine_of(store).append([Append(log_id, native.encode([b'{"amount": 60}'], base_timestamp=-1))])
    assert catch_up(store, LARGE.replace("*", columns))["written"] == 1
    assert [record.timestamp_ms for record in store.topic("large").read()] == [clock.now_ms()]


def test_the_earliest_timestamp_of_a_kafka_client_can_be_queried(store: kafkalite.Store) -> None:
    log_id = store.topic("orders")._state.log_id(0)
    engine_of(store).append([Append(log_id, native.encode([b'{"amount": 60}'], base_timestamp=-(2**61)))])
    assert len(list(store.sql("SELECT * FROM orders WHERE _timestamp < TIMESTAMPTZ '1960-01-01 00:00:00Z'"))) == 1
    assert catch_up(store, LARGE)["written"] == 1


def test_the_group_of_a_statement_never_expires(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"amount": 60})
    catch_up(store, LARGE)
    assert STATEMENT_GROUP.fullmatch(store.admin.groups()[0].group_id)


def test_the_syntax_tree_identifies_a_statement(store: kafkalite.Store) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"amount": 60})
    catch_up(store, LARGE)
    assert (
        catch_up(store, "insert into LARGE select * from Orders /* again */ where (AMOUNT > 50) emit changes;")["read"]
        == 0
    )
    for other, parameters in ((LARGE.replace("50", "5"), ()), (LARGE.replace("50", "?"), (5,))):
        with pytest.raises(QueryError, match=r'(?s)query_id.*DROP QUERY "insert_large_from_orders"'):
            store.sql(other, parameters)
    assert catch_up(store, LARGE.replace("large", "large WITH (query_id = 'second')"))["written"] == 1
    store.sql("DROP QUERY insert_large_from_orders")
    assert catch_up(store, LARGE.replace("50", "5"))["written"] == 1


@pytest.mark.parametrize("select", ["_key, _headers, n", "*, 1 AS one", "o._key, o._headers, city"])
def test_keys_and_headers_keep_their_bytes(store: kafkalite.Store, select: str) -> None:
    keys = [b"\xff", b"\\xff", b"", b"\0\0\0\0\x01\xc8"]
    headers = (("h", b"\xfe"), ("h", None), ("g", b"\\x5c"))
    store.topic("orders").append_many([b'{"n":1}'] * 4, keys=keys, headers=[headers] * 4)
    store.topic("cities", cleanup_policy="compact").append(b'{"city":"Oslo"}', key=b"\xff")
    join = "LEFT JOIN cities c ON o._key = c._key" if "city" in select else ""
    catch_up(store, f"INSERT INTO out SELECT {select} FROM orders o {join} EMIT CHANGES")
    assert [(record.key, record.headers) for record in store.topic("out").read()] == [(key, headers) for key in keys]


def test_a_group_by_key_keeps_the_bytes_of_its_key(store: kafkalite.Store) -> None:
    typed = store.topic("typed", key=int, value=kafkalite.JSON)
    typed.append_many([{}, {}], keys=[200, 200])
    store.topic("raw").append_many([b"{}"] * 5, keys=[b"\xff", b"\\xff", None, b"[null]", b'["[null]"]'])
    for name in ("typed", "raw"):
        catch_up(
            store, f"INSERT INTO {name}_n SELECT _key, count(*) n FROM {name} GROUP BY 1 EMIT CHANGES", topics=[typed]
        )
    assert latest(store, "typed_n") == {(200).to_bytes(8, "big"): {"n": 2}}
    assert len(latest(store, "raw_n")) == 5
    assert latest(store, "raw_n").keys() > {b"\xff", b"\\xff"}


def test_headers_keep_their_bytes_when_one_is_added(store: kafkalite.Store) -> None:
    store.topic("orders").append(b"{}", headers={"trace": b"\xff"})
    catch_up(
        store, "INSERT INTO out SELECT map_concat(_headers, map{'by': 'sql'}) AS _headers FROM orders EMIT CHANGES"
    )
    assert next(store.topic("out").read()).headers == (("trace", b"\xff"), ("by", b"sql"))


@pytest.mark.parametrize(
    ("select", "first", "later", "progress"),
    [
        ("* FROM t WHERE error IS NOT NULL", [{"id": 0}] * 600 + [{"error": "x"}], [{"id": 0}] * 600, {"written": 0}),
        ("* FROM t WHERE level = 'error'", [{"level": "error"}], [{"level": 50}, {"level": "error"}], {"written": 1}),
        (
            "* FROM t WHERE n > 100 AND _error IS NULL",
            [{"n": 500}],
            [{"n": "n/a"}, {"n": 900}],
            {"written": 1, "invalid": 1},
        ),
        ("* FROM t WHERE n > 9223372036854775807", [{"n": 1}], [{"n": 2**63}, {"n": 2**63 - 1}], {"written": 1}),
        ("* FROM t WHERE before->>'id' = '7'", [{"before": None}], [{"before": {"id": 7}}], {"written": 1}),
        ("name, count(*) AS n FROM t GROUP BY name", [{"name": "a"}], [{"name": 7}, {"name": "a"}], {"written": 2}),
    ],
)
def test_later_records_do_not_keep_a_statement_from_restarting(
    store: kafkalite.Store, select: str, first: list[Any], later: list[Any], progress: dict[str, int]
) -> None:
    for values in (first, later):
        store.topic("t", value=kafkalite.JSON).append_many(values)
        reported = catch_up(store, f"INSERT INTO target SELECT {select} EMIT CHANGES")
    assert reported == {"read": len(later), "lag": 0} | progress


def test_an_abandoned_statement_in_a_reference_cycle_closes_its_producer(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, recwarn: pytest.WarningsRecorder
) -> None:
    create = kafkalite.Store.producer

    def in_a_younger_generation(*arguments: Any, **settings: Any) -> kafkalite.Producer:
        gc.collect(0)  # so the producer is finalized before the statement
        return create(*arguments, **settings)

    monkeypatch.setattr(kafkalite.Store, "producer", in_a_younger_generation)
    store.topic("orders", value=kafkalite.JSON).append({"amount": 60})
    gc.disable()
    try:
        cycle: list[Any] = [store.sql(LARGE)]
        cycle.append(cycle)
        next(cycle[0])
        del cycle
        gc.collect()
    finally:
        gc.enable()
    assert [str(warning.message) for warning in recwarn if warning.category is ResourceWarning] == []
    assert all(child._buffer.is_closed for child in store._handle.children if isinstance(child, kafkalite.Producer))


def test_a_source_that_is_deleted_during_show_queries_has_no_lag(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    store.topic("orders", value=kafkalite.JSON).append({"amount": 60})
    catch_up(store, LARGE)

    def after_deletion(topic: kafkalite.Topic[Any, Any]) -> object:
        store.delete_topic("orders")
        return offset_ranges(topic)

    monkeypatch.setattr("kafkalite.sql.commands.offset_ranges", after_deletion)
    assert [row["lag"] for row in store.sql("SHOW QUERIES")] == [None]
