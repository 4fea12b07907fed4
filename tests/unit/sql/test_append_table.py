"""`Topic.append_table`. Expected values are the tables themselves."""

import math
from dataclasses import dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from functools import partial
from io import BytesIO, StringIO
from typing import Any

import msgspec
import pyarrow as pa
import pytest
from pyarrow import parquet

import kafkalite
from kafkalite.api.writing import tables
from kafkalite.errors import ConfigError, SerializationError

pytestmark = pytest.mark.store("memory")


NOON = datetime(2013, 1, 1, 12, tzinfo=UTC)


def values(store: kafkalite.Store) -> list[Any]:
    return [record.value for record in store.topic("t", value=kafkalite.JSON).read()]


def test_values_and_types_come_back(store: kafkalite.Store) -> None:
    columns = {
        "small": pa.array([-3, None], pa.int8()),
        "large": pa.array([2**63 - 1, None]),
        "unsigned": pa.array([2**64 - 1, None], pa.uint64()),
        "whole": [1.0, None],
        "Two Words": ["2013-01-01", None],
        "flag": [True, None],
        "zoned": [NOON, None],
        "naive": [NOON.replace(tzinfo=None, microsecond=1), None],
        "day": [date(1900, 1, 1), None],
        "clock": [time(1, 2, 3), None],
        "price": pa.array([Decimal("0.10"), None], pa.decimal128(20, 2)),
        "blob": [b"\xff\0", None],
        "times": [[NOON, None], None],
        "missing": pa.array([None, None], pa.float64()),
    }
    topic = store.topic("t")
    table = pa.table(columns)

    topic.append_table(table)

    assert topic.to_arrow().read_all().select(list(columns)) == table
    assert store.sql("SELECT * FROM t").arrow().select(list(columns)).to_pylist() == table.to_pylist()


def test_other_types_keep_their_values(store: kafkalite.Store) -> None:
    eastern = pa.array([NOON.astimezone(timezone(timedelta(hours=-5)))], pa.timestamp("ns", "-05:00"))
    table = {
        "category": pa.DictionaryArray.from_arrays([0], pa.array(["a"], pa.string_view())),
        "zoned": eastern,
        "nested": [{"x": [math.nan, 1.5]}],
        "pairs": pa.array([[("k", 1)]], pa.map_(pa.string(), pa.int8())),
        "json": pa.array(['{"a": 1}'], pa.json_()),
        "nan": [math.nan],
    }
    store.topic("t").append_table(pa.table(table))
    assert values(store) == [
        {"category": "a", "zoned": "2013-01-01T12:00:00Z", "nested": {"x": [None, 1.5]}}
        | {"pairs": {"k": 1}, "json": {"a": 1}, "nan": None}
    ]


def test_stored_types_never_hide_later_values(store: kafkalite.Store) -> None:
    topic = store.topic("t", value=kafkalite.JSON)
    topic.append_table(pa.table({"n": pa.array([1], pa.int8()), "x": pa.array([0.5], pa.float32()), "d": [None]}))
    topic.append_table(pa.table({"n": [2**40], "x": [0.1], "d": [NOON]}))
    assert list(store.sql("SELECT n, x, d FROM t")) == [(1, 0.5, None), (2**40, 0.1, NOON)]


def test_a_declaration_is_kept(store: kafkalite.Store) -> None:
    store.sql("CREATE STREAM t (n VARCHAR)")
    store.topic("t").append_table(pa.table({"n": [1], "other": [2]}))
    assert [(row["n"], "other" in row.columns) for row in store.sql("SELECT * FROM t")] == [("1", False)]


@pytest.mark.parametrize("kind", ["STREAM", "TABLE"])
def test_a_query_does_not_take_the_rows_for_its_own(store: kafkalite.Store, kind: str) -> None:
    store.topic("source").append_table(pa.table({"n": [1]}))
    target = store.topic("t", cleanup_policy="compact" if kind == "TABLE" else "delete")
    target.append_table(pa.table({"n": [2]}), key="n")
    with pytest.raises(kafkalite.QueryError, match="already has records"):
        store.sql(f"CREATE {kind} t AS SELECT n FROM source {'GROUP BY n' * (kind == 'TABLE')}")


@dataclass
class Flight:
    number: int
    at: datetime


def test_rows_go_through_the_serdes_of_the_handle(store: kafkalite.Store) -> None:
    table = pa.table({"number": [7], "at": [NOON]})
    typed = store.topic("typed", key=int, value=Flight)
    typed.append_table(table, key="number")
    assert [(record.key, record.value) for record in typed.read()] == [(7, Flight(7, NOON))]
    with pytest.raises(SerializationError, match="`at`"):
        typed.append_table(table.drop_columns("at"))
    store.topic("t", value=dict).append_table(table, key="number")
    assert [record.key for record in store.topic("t").read()] == [b"7"]
    packed = store.topic("packed", value=kafkalite.MSGPACK)
    packed.append_table(pa.table({"x": [math.inf], "y": [math.nan]}))
    assert str(next(packed.read()).value) == "{'x': inf, 'y': nan}"


@pytest.mark.parametrize(
    "column",
    [[NOON], [NOON.replace(tzinfo=None)], [1357041600000], ["2013-01-01T07:00:00-05:00"], ["2013-01-01 12:00"]],
)
def test_a_timestamp_column_has_times_numbers_or_text(store: kafkalite.Store, column: list[Any]) -> None:
    store.topic("t").append_table(pa.table({"at": column}), timestamp="at")
    assert next(store.topic("t").read()).timestamp == NOON


@pytest.mark.parametrize(
    ("table", "arguments", "error", "text"),
    [
        ([{"a": 1}], {}, SerializationError, "the list .* table"),
        (pa.table({"a": [1]}), {"key": "b"}, ConfigError, "key='b' .*one of a"),
        (pa.table([[1], [2]], names=["a", "a"]), {}, ConfigError, "2 columns named 'a'"),
        (pa.table({"a": [1.0, 2.0, math.inf]}), {}, SerializationError, "infinity"),
        (pa.table({"a": pa.array([0, 0, 1], pa.timestamp("ns"))}), {}, SerializationError, "'a'.*microseconds"),
        (pa.table({"a": [10**12, 10**12, None]}), {"timestamp": "a"}, ConfigError, "has nulls"),
        (pa.table({"a": [10**12, 10**12, -1]}), {"timestamp": "a"}, ConfigError, "1970 or earlier"),
        (pa.table({"a": [10**12, 10**12, 1709550000]}), {"timestamp": "a"}, ConfigError, "1709550000.*1970.*unit='s'"),
        (pa.table({"a": [20240304]}).to_reader(), {"timestamp": "a"}, ConfigError, "'a' has 20240304.*1970"),
        (pa.table({"a": pa.array([1709550000]).dictionary_encode()}), {"timestamp": "a"}, ConfigError, "in 1970"),
        (pa.table({"a": [1.0, 2.0, 2.0**53]}), {"key": "a"}, SerializationError, "key='a'.*exact id"),
        (pa.table({"a": [10**12, 10**12, 10**18]}), {"timestamp": "a"}, ConfigError, "after the year 9999"),
        (pa.table({"a": [1.5]}), {"timestamp": "a"}, ConfigError, "such as 1.5"),
        (pa.table({"a": ["noon"]}), {"timestamp": "a"}, ConfigError, "such as 'noon'"),
    ],
)
def test_an_invalid_table_stores_nothing(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch, table: Any, arguments: Any, error: Any, text: str
) -> None:
    monkeypatch.setattr(tables, "COMMIT_ROWS", 2)
    with pytest.raises(error, match=text):
        store.topic("t").append_table(table, **arguments)
    assert values(store) == []
    assert store.topics() == ["t"]


def test_an_error_in_a_stream_says_what_was_stored(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tables, "COMMIT_ROWS", 2)
    with pytest.raises(SerializationError, match=r"first 4 rows .* 't'"):
        store.topic("t").append_table(pa.table({"a": [1, 2, 3, 4, math.inf]}).to_reader())
    assert values(store) == [{"a": 1}, {"a": 2}, {"a": 3}, {"a": 4}]


def test_an_interrupted_commit_may_be_stored(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    def interrupt(*_: object) -> None:
        raise KeyboardInterrupt

    topic = store.topic("t")
    monkeypatch.setattr("kafkalite.api.writing.appends.outcome_of_many", interrupt)
    with pytest.raises(KeyboardInterrupt, match=r"first 0 rows .* next 2 may"):
        topic.append_table(pa.table({"a": [1, 2]}))
    assert len(values(store)) == 2


def test_a_user_who_cannot_store_types_is_warned(store: kafkalite.Store) -> None:
    store.topic("t")
    store.admin.add_acls(kafkalite.Acl("User:*", "ALL", "TOPIC", "t"))
    warns = pytest.warns(RuntimeWarning, match="types cannot be stored")
    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote, warns:
        remote.topic("t").append_table(pa.table({"at": [NOON]}))
    assert len(values(store)) == 1
    assert warns[0].filename == __file__


def test_what_pandas_stores_as_internal_numbers_is_refused(store: kafkalite.Store) -> None:
    pd = pytest.importorskip("pandas")
    for column in pd.period_range("2020-01", periods=2, freq="M"), pd.cut([1, 2], 2), [2**70]:
        with pytest.raises(SerializationError):
            store.topic("t").append_table(pd.DataFrame({"a": column}))


def test_a_result_is_a_table(store: kafkalite.Store) -> None:
    store.topic("t").append_table(store.sql("SELECT sum(range) AS n FROM range(4)"))
    assert list(store.sql("SELECT n FROM t")) == [(6,)]


@pytest.mark.parametrize(
    "given",
    [
        pa.table({"a": [1]}),
        pa.table({"a": [1]}).to_reader(),
    ],
    ids=type,
)
def test_a_table_is_not_a_list_of_records(store: kafkalite.Store, given: Any) -> None:
    topic = store.topic("t", key=str, value=kafkalite.JSON)
    with store.producer() as producer, store.transaction() as transaction, store.autocommit():
        for send in (topic.append_many, partial(producer.send_many, topic), partial(transaction.send_many, topic)):
            with pytest.raises(ConfigError, match="append_table"):
                send(given)
            with pytest.raises(ConfigError, match="append_table"):
                send([1], keys=given)
    assert values(store) == []


@pytest.mark.parametrize("library", ["pandas", "polars"])
def test_data_frames(store: kafkalite.Store, library: str) -> None:
    module = pytest.importorskip(library)
    frame = module.DataFrame({"name": ["a", None], "x": [1.5, math.nan], "at": [NOON, None]})
    with pytest.raises(ConfigError, match="append_table"):
        store.topic("t", value=kafkalite.JSON).append_many(frame)
    store.topic("t").append_table(frame, key="name")
    result = store.sql('SELECT name, x, "at" FROM t')
    assert result.arrow().to_pylist() == [{"name": "a", "x": 1.5, "at": NOON}, dict.fromkeys(["name", "x", "at"])]
    assert list(module.DataFrame(result).columns) == ["name", "x", "at"]
    store.topic("series", value=kafkalite.JSON).append_many(frame["x"][:1])


def test_a_pandas_index_is_stored_unless_it_numbers_the_rows(store: kafkalite.Store) -> None:
    frame = pytest.importorskip("pandas").DataFrame({"a": [1, 2, 3], "at": [NOON] * 3}).iloc[[2, 0, 1]][:1]
    for variant in (
        frame,
        frame.set_index("a"),
        frame.set_index("a", drop=False),
        frame.set_index("at").rename_axis(None),
    ):
        store.topic("t").append_table(variant)
    assert list(map(list, values(store))) == [["a", "at"]] * 3 + [["index", "a"]]


def test_an_index_that_differs_from_the_column_of_its_name_is_refused(store: kafkalite.Store) -> None:
    frame = pytest.importorskip("pandas").DataFrame({"a": [1, 2]}).set_index("a").assign(a=[3, 4])

    with pytest.raises(ConfigError, match="both named 'a'"):
        store.topic("t").append_table(frame)


def through_parquet(frame: Any) -> pa.Table:
    return parquet.read_table(BytesIO(frame.to_parquet()))


@pytest.mark.parametrize("name", ["id", None])
@pytest.mark.parametrize("ids", [range(1, 4), range(9, 0, -3), [1, 5, 3]], ids=str)
def test_parquet_gives_the_records_of_its_frame(store: kafkalite.Store, ids: Any, name: str | None) -> None:
    pd = pytest.importorskip("pandas")
    frame = pd.DataFrame({"item": ["tea", "cake", "jam"]}, index=pd.Index(ids, name=name))
    table = pa.Table.from_batches(through_parquet(frame).to_batches(max_chunksize=2))

    store.topic("t").append_table(table)

    assert values(store) == frame.reset_index(drop=name is None).to_dict("records")


def test_an_index_that_cannot_be_restored_is_refused(store: kafkalite.Store) -> None:
    pd = pytest.importorskip("pandas")
    table = through_parquet(pd.DataFrame({"item": ["tea", "cake"]}, index=pd.RangeIndex(1, 3, name="id")))

    for part in table[1:], table.to_reader():
        with pytest.raises(SerializationError, match="index 'id'"):
            store.topic("t").append_table(part)
    store.topic("t").append_table(table[1:].replace_schema_metadata())

    assert values(store) == [{"item": "cake"}]


@pytest.mark.parametrize(
    ("options", "seven"),
    [
        ({}, b"7"),
        ({"key_format": "json"}, b"7"),
        ({"key": int | None}, 7),
        ({"key": kafkalite.optional(kafkalite.JSON)}, 7),
    ],
)
def test_an_id_is_the_same_key_in_a_chunk_with_a_null(store: kafkalite.Store, options: Any, seven: object) -> None:
    pd = pytest.importorskip("pandas")
    topic = store.topic("t", **options)

    for chunk in pd.read_csv(StringIO("customer,item\n7,tea\n8,cake\n7,jam\n,bread\n"), chunksize=2):
        topic.append_table(chunk, key="customer")

    first, _, third, fourth = (record.key for record in topic.read())
    assert repr(first) == repr(third) == repr(seven)
    assert fourth is None
    assert list(store.sql("SELECT customer FROM t ORDER BY _offset")) == [(7,), (8,), (7,), (None,)]


def test_float_keys_stay_floats_where_they_are_meant(store: kafkalite.Store) -> None:
    store.topic("typed", key=kafkalite.json(float)).append_table(pa.table({"x": [7.0]}), key="x")
    store.topic("raw").append_table(pa.table({"x": [7.5]}), key="x")

    assert next(store.topic("typed").read()).key == b"7.0"
    assert next(store.topic("raw").read()).key == b"7.5"


def test_times_in_1970_are_accepted(store: kafkalite.Store) -> None:
    store.topic("t").append_table(pa.table({"at": pa.array([5], pa.timestamp("ms"))}), timestamp="at")

    assert next(store.topic("t").read()).timestamp_ms == 5


class Plane(msgspec.Struct, omit_defaults=True, rename="camel"):
    tail_number: str
    seats: int = 100


class Fleet(msgspec.Struct):
    planes: list[Plane]


@pytest.mark.parametrize(
    ("value_type", "row", "text"),
    [
        (Flight, {"number": 7, "at": NOON, "origin": "EWR", "miles": 0}, "Flight has no field for 'origin', 'miles'"),
        (Fleet, {"planes": [{"tailNumber": "N1", "year": 1999}]}, "no field for 'planes.year'"),
        (Flight | Plane, {"type": "Plane", "tailNumber": "N1", "number": 7}, "no field for 'number'"),
    ],
)
def test_a_class_drops_no_column(store: kafkalite.Store, value_type: Any, row: dict[str, Any], text: str) -> None:
    with pytest.raises(SerializationError, match=text):
        store.topic("t", value=value_type).append_table(pa.Table.from_pylist([row]))

    assert store.topics() == ["t"]
    assert values(store) == []


def rename_tail(fields: dict[str, Any]) -> dict[str, Any]:
    return {"tailNumber": fields["tail"]} if "tail" in fields else fields


@pytest.mark.parametrize(
    ("value_type", "row"),
    [
        (Plane, {"tailNumber": "N1", "seats": 100}),
        (Flight | Plane, {"type": "Plane", "tailNumber": "N1", "number": None}),
        (kafkalite.json(Plane, upcast=rename_tail), {"tail": "N1"}),
    ],
    ids=["omitted default", "null", "upcast"],
)
def test_a_column_that_loses_nothing_is_accepted(store: kafkalite.Store, value_type: Any, row: dict[str, Any]) -> None:
    topic = store.topic("t", value=value_type)

    topic.append_table(pa.Table.from_pylist([row]))

    assert [record.value for record in topic.read()] == [Plane("N1")]


@pytest.mark.parametrize("value", [None, kafkalite.JSON], ids=["raw", "json"])
@pytest.mark.parametrize("name", ["plain", 'needs "escapes"'])
def test_rows_are_stored_as_the_json_serde_writes_them(store: kafkalite.Store, value: Any, name: str) -> None:
    table = pa.table(
        {
            name: ['é"\n', None],
            "float": [1e21, 0.1],
            "zoned": [NOON.replace(year=1, microsecond=10), None],
            "naive": [datetime.max, NOON.replace(tzinfo=None)],  # noqa: DTZ901  (the column has no zone)
            "price": [Decimal("1.10"), None],
            "nested": [{"tags": ["a"]}, None],
        }
    )

    store.topic("t", value=value).append_table(table)

    assert [record.value for record in store.topic("t").read()] == list(
        map(kafkalite.JSON.serialize, table.to_pylist())
    )
