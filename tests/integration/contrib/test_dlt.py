"""The source and the destination under dlt itself. `tests/soak/examples/test_dlt.py` kills real processes."""

import itertools
import random
import runpy
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from unittest.mock import patch

import duckdb
import pyarrow as pa
import pydantic
import pytest
from confluent_kafka import Producer

import kafkalite
from kafkalite import JSON, Store
from tests.kit.stalls import stalled_flushes

pytest.importorskip("dlt")

import dlt
from dlt.common.storages import PackageStorage
from dlt.pipeline.exceptions import PipelineStepFailed

from kafkalite.contrib import dlt as module
from kafkalite.contrib.dlt import destination, source

EXAMPLE = Path(__file__).parents[3] / "examples" / "data_in_and_out"


@pytest.fixture(autouse=True)
def _small_batches(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("DLT_DATA_DIR", str(tmp_path / "dlt-data"))
    monkeypatch.setattr(module, "BATCH_ROWS", 2)


@pytest.fixture(params=["file", pytest.param("served", marks=pytest.mark.full)])
def store(request: pytest.FixtureRequest, open_store: Any, tmp_path: Path) -> Iterator[Store]:
    local = open_store(tmp_path / "store.klite")
    if request.param == "file":
        yield local
        return
    with kafkalite.serve(local, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        yield remote


served_only_for_releases = pytest.mark.parametrize(
    "store", ["file", pytest.param("served", marks=pytest.mark.release)], indirect=True
)
"""For tests whose many cases differ only in what dlt does, whichever kind of store it uses."""


def into(store: Store, folder: str = "local", name: str = "load", **options: Any) -> dlt.Pipeline:
    return dlt.pipeline(name, str(Path(folder).absolute()), destination=destination(store), **options)


def numbers(end: int) -> Any:
    """Newest first, so that the rows of an earlier load are no prefix of a later one."""
    rows = [{"n": n} for n in reversed(range(end))]
    return dlt.resource([rows], name="numbers", primary_key="n", incremental=dlt.sources.incremental("n"))


def values(store: Store, topic: str = "numbers") -> list[Any]:
    return [record.value for record in store.topic(topic, value=JSON).read()]


def stored(store: Store, topic: str = "numbers") -> list[int]:
    return sorted(value["n"] for value in values(store, topic))


@contextmanager
def at_commit(number: int, action: Callable[[kafkalite.Transaction], object]) -> Iterator[list[bool]]:
    """Act just before that transaction of the destination commits. The list is empty if there were fewer.

    dlt runs its jobs in the order of the directory. They are sorted here, so that a number always means the same step.
    """
    jobs = PackageStorage.list_new_jobs
    update = module._Loads.update
    counter = itertools.count()
    reached = []

    @contextmanager
    def intercepted(*arguments: Any) -> Iterator[Any]:
        with update(*arguments) as (tx, marker):
            yield tx, marker
            if next(counter) == number:
                reached.append(True)
                action(tx)

    with (
        patch.object(module._Loads, "update", intercepted),
        patch.object(PackageStorage, "list_new_jobs", lambda *arguments: sorted(jobs(*arguments))),
    ):
        yield reached


def crash(*_: object) -> None:
    raise module.DestinationTerminalException("crash")  # dlt stops, and keeps the load


@pytest.mark.parametrize("is_lost", [True, pytest.param(False, marks=pytest.mark.full)])
def test_a_crash_at_each_commit(store: Store, is_lost: bool) -> None:
    visible = set()
    for step in itertools.count():
        name = f"d{step}"
        with at_commit(step, crash) as reached, suppress(PipelineStepFailed):
            into(store, name, dataset_name=name).run(numbers(3))
        visible.add(len(stored(store, f"{name}.numbers")))
        if is_lost:
            shutil.rmtree(name)
        else:
            into(store, name, dataset_name=name).run()
            assert stored(store, f"{name}.numbers") == [0, 1, 2]
        into(store, name, dataset_name=name).run(numbers(5))
        assert stored(store, f"{name}.numbers") == [*range(5)]
        if not reached:
            break
    assert visible == {0, 2, 3}
    assert len(list(store.topic("dlt.pipelines").items())) == 3 * (step + 1)
    staging = [store.topic(name) for name in store.topics() if name.startswith("dlt.staging")]
    assert [list(topic.read()) for topic in staging] == [[]] * (step + 1)


@pytest.mark.full
def test_another_run_at_each_commit(store: Store) -> None:
    for step in itertools.count():
        name = f"d{step}"
        first = into(store, f"a{name}", dataset_name=name)

        def overtake(_: object, name: str = name) -> None:
            with ThreadPoolExecutor() as thread:  # dlt has one active pipeline in each thread
                thread.submit(lambda: into(store, f"b{name}", dataset_name=name).run(numbers(5))).result()

        with at_commit(step, overtake) as reached, suppress(PipelineStepFailed):
            first.run(numbers(3))
        if not reached:
            break
        assert stored(store, f"{name}.numbers") == [*range(5)]
        first.drop().run(numbers(6))
        assert stored(store, f"{name}.numbers") == [*range(6)]
    assert step > 6


def test_a_load_from_an_outdated_state_is_refused(store: Store) -> None:
    first = into(store)
    first.run(numbers(1))
    into(store, "other").run(numbers(2))
    with pytest.raises(PipelineStepFailed, match="another run was faster"):
        first.run(numbers(3))
    first.drop().run(numbers(3))
    assert stored(store) == [0, 1, 2]


def test_a_superseded_load_cannot_resume(store: Store) -> None:
    for folder in "ab":
        with at_commit(3, crash), pytest.raises(PipelineStepFailed, match="crash"):
            into(store, folder).run(numbers(3))
    with pytest.raises(PipelineStepFailed, match="superseded"):
        into(store, "a").run()
    into(store, "b").run()
    assert stored(store) == [0, 1, 2]


@pytest.mark.full
def test_each_commit_times_out_and_then_succeeds(open_store: Any, tmp_path: Path) -> None:
    """dlt renames the file of a job that it retries."""
    store = open_store(tmp_path / "store.klite", durability="commit")
    end = kafkalite.Transaction.__exit__
    timeouts = []
    for step in range(12):
        name = f"d{step}"
        chosen = []

        def stall(tx: Any, *arguments: Any, chosen: list[Any] = chosen) -> Any:
            if tx not in chosen:
                return end(tx, *arguments)
            timeouts.append(tx)
            with stalled_flushes():
                end(tx, *arguments)
            timeouts.pop()
            return None

        stalling = patch.object(kafkalite.Transaction, "__exit__", stall)
        with at_commit(step, chosen.append), stalling, suppress(PipelineStepFailed):
            into(store, name, dataset_name=name).run(numbers(3))
        into(store, name, dataset_name=name).run()
        assert stored(store, f"{name}.numbers") == [0, 1, 2]
    assert len(timeouts) >= 7


@pytest.mark.full
def test_pipelines_have_their_own_states_and_schemas(store: Store) -> None:
    into(store, name="one").run(numbers(2))
    into(store, name="two").run([numbers(1).with_name("others"), source(store, "numbers").with_name("copy")])
    restored = into(store, "new", name="one")
    restored.sync_destination()
    assert restored.default_schema.data_table_names() == ["numbers"]
    assert stored(store) == [0, 1]
    assert stored(store, "others") == [0]
    assert stored(store, "copy") == [0, 1]


@pytest.mark.full
def test_the_local_state_is_never_ahead_of_a_restored_or_new_store(open_store: Any, tmp_path: Path) -> None:
    store = open_store(tmp_path / "store.klite")
    into(store).run(numbers(1))
    store.backup("copy.klite")
    into(store).run(numbers(2))
    restored = open_store(tmp_path / "copy.klite")
    new = open_store(tmp_path / "new.klite")
    with pytest.raises(PipelineStepFailed, match="the store was restored"):
        into(restored).run(numbers(3))
    into(restored).drop().run(numbers(3))
    into(new).run(numbers(3))
    assert stored(restored) == stored(new) == [0, 1, 2]


@pytest.mark.gate
@pytest.mark.parametrize(
    ("options", "message"),
    [({"write_disposition": mode}, f"'{mode}', but must have 'append'") for mode in ("replace", "merge")]
    + [({"refresh": mode}, "cannot be refreshed") for mode in ("drop_data", "drop_resources", "drop_sources")]
    + [({"schema": dlt.Schema("other")}, "need a pipeline each")],
)
@served_only_for_releases
def test_only_appends_are_accepted(store: Store, options: Any, message: str) -> None:
    into(store).run(numbers(1))
    with pytest.raises(PipelineStepFailed, match=message):
        into(store).run(numbers(2), **options)
    assert stored(store) == [0]
    into(store).drop().run(numbers(2))
    assert stored(store) == [0, 1]


@pytest.mark.parametrize("kind", ["dicts", "arrow", pytest.param("pandas", marks=pytest.mark.full)])
def test_rows_become_json(store: Store, kind: str) -> None:
    same = {"userId": 2**62 + 1, "city": "Zürich", "nested": {"a": [{"b": 1}]}, "nothing": None}
    row = same | {"day": date(2013, 1, 2), "at": datetime(2013, 1, 2, tzinfo=UTC), "price": Decimal("1.10")}
    rows: Any = [row | {"raw": b"\xff", "nan": float("nan")}]
    if kind != "dicts":
        rows = pa.Table.from_pylist(rows) if kind == "arrow" else pytest.importorskip("pandas").DataFrame(rows)
    columns: Any = {"nothing": {"data_type": "text"}, "nan": {"data_type": "double"}}  # dlt cannot infer these
    into(store).run(rows, table_name="Rows", columns=columns, primary_key=["userId", "city"])
    [record] = store.topic("Rows", key=JSON, value=JSON).read()
    assert record.key == ["Zürich", 2**62 + 1]
    converted = {"day": "2013-01-02", "at": "2013-01-02T00:00:00+00:00", "price": "1.10", "raw": "/w==", "nan": None}
    assert record.value == same | converted


def test_a_row_that_is_too_large_stops_the_whole_load(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [{"text": text} for text in ("a", "b", "c" * 3_000_000, "d")]
    with pytest.raises(PipelineStepFailed, match="max_message_bytes"):
        into(store).run(rows, table_name="texts")
    monkeypatch.setenv("LOAD__RAISE_ON_FAILED_JOBS", "false")
    with pytest.raises(PipelineStepFailed, match="nothing of load"):
        into(store, name="lenient").run(rows, table_name="texts")
    assert values(store, "texts") == []
    store.topic("texts").alter(max_message_bytes=4_000_000)
    into(store).run()
    assert values(store, "texts") == rows


@pytest.mark.full
def test_a_load_resumes_when_a_full_store_has_space(store: Store, seed: int) -> None:
    rows = [{"text": random.Random(seed + n).randbytes(400_000).hex()} for n in range(60)]
    store.alter(max_store_bytes=16 << 20)
    with pytest.raises(PipelineStepFailed, match="max_store_bytes"):
        into(store).run(rows, table_name="texts")
    store.alter(max_store_bytes=1 << 30)
    into(store).run()
    assert values(store, "texts") == rows


def lake(folder: str = "local", name: str = "export") -> dlt.Pipeline:
    target = dlt.destinations.filesystem(str(Path("lake").absolute()))
    return dlt.pipeline(name, str(Path(folder).absolute()), destination=target, dataset_name="shop")


def export(resource: Any, columns: str = "_value") -> list[Any]:
    """Load without local state, and return what all Parquet files have."""
    lake().drop().run(resource, loader_file_format="parquet")
    with duckdb.connect() as db:
        files = "read_parquet('lake/shop/*/*.parquet', union_by_name=true)"
        rows = db.sql(f"SELECT {columns} FROM {files} ORDER BY _partition, _offset").fetchall()
    return [row if len(row) > 1 else row[0] for row in rows]


def test_the_source_continues_in_old_and_new_partitions(store: Store) -> None:
    topic = store.topic("t", value=JSON, partitions=1)
    topic.append_many(range(5))
    topic.delete_records({0: 1})
    with pytest.raises(PipelineStepFailed, match="pass max_records"):
        export(source(store, "t").add_limit(1))
    assert export(source(store, "t", max_records=3)) == [1, 2, 3]
    topic.alter(partitions=2)
    topic.append(5, partition=1)
    growing = source(store, "t").add_map(lambda row: (topic.append(9, partition=1), row)[1])
    assert export(growing) == [1, 2, 3, 4, 5]
    assert export(source(store, "t")) == [1, 2, 3, 4, 5, 9, 9]


@pytest.mark.parametrize("partition", [0, 1])
def test_removed_records_are_an_error(store: Store, partition: int) -> None:
    topic = store.topic("t", value=JSON, partitions=1)
    topic.append(0)
    export(source(store, "t"))
    topic.alter(partitions=2)
    offset = topic.append(1, partition=partition).offset
    topic.append(2, partition=partition)
    topic.delete_records({partition: offset + 1})
    with pytest.raises(PipelineStepFailed, match=f"offsets {offset} to {offset} of partition {partition}"):
        export(source(store, "t"))
    assert export(source(store, "t", skip_removed=True)) == export(source(store, "t")) == [0, 2]


def test_a_replaced_topic_is_an_error(open_store: Any, tmp_path: Path) -> None:
    store = open_store(tmp_path / "store.klite")
    topic = store.topic("t", value=JSON)
    store.backup("copy.klite")
    topic.append(0, timestamp_ms=5)
    export(source(store, "t"))
    restored = open_store(tmp_path / "copy.klite")
    with pytest.raises(PipelineStepFailed, match="ends before offset 1"):
        export(source(restored, "t"))
    store.delete_topic("t")
    for other, message in (restored, "offset 0 of partition 0 has changed"), (store, "deleted and created again"):
        other.topic("t", value=JSON).append_many([1, 2], timestamps_ms=[5, 5])
        with pytest.raises(PipelineStepFailed, match=message):
            export(source(other, "t"))


def test_compaction_and_tombstones(store: Store) -> None:
    topic = store.topic("t", key=str, value=str | None, cleanup_policy="compact")
    topic.append("1", key="a")
    export(source(store, "t"))
    for key, value in ("a", "2"), ("a", "3"), ("b", None):
        topic.append(value, key=key)
    store.compact()
    rows = export(source(store, "t", value=kafkalite.optional(JSON)), "_offset, _key, _value, _is_tombstone")
    assert rows == [(0, "a", 1, None), (2, "a", 3, None), (3, "b", None, True)]


def test_an_export_that_compaction_overtakes_has_all_keys(store: Store) -> None:
    keys = list("abcdefgh")
    topic = store.topic("t", key=str, value=JSON, partitions=2, cleanup_policy="compact")
    topic.append_many([1] * len(keys), keys=keys)

    def overtake(row: Any) -> Any:
        if sum(topic.end_offsets().values()) == len(keys):
            topic.append_many([2] * len(keys), keys=keys)
            store.compact()
        return row

    rows = export(source(store, "t").add_map(overtake), "_key")

    assert {key for (key,) in rows} == set(keys)


@pytest.mark.full
def test_only_committed_transactions_are_loaded(open_store: Any, tmp_path: Path) -> None:
    store = open_store(tmp_path / "store.klite")
    topic = store.topic("t", value=JSON)
    topic.append(0)
    with kafkalite.serve(store, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as remote:
        with Producer({"bootstrap.servers": server.bootstrap, "transactional.id": "one"}) as producer:
            producer.init_transactions()
            for value, end in (b"1", producer.abort_transaction), (b"2", producer.commit_transaction):
                producer.begin_transaction()
                producer.produce("t", value)
                producer.flush()
                assert export(source(remote, "t")) == [0]
                end()
        assert export(source(store, "t")) == [0, 2]
        topic.delete_records(topic.end_offsets())  # with the commit marker, which is not a missed record
        assert export(source(remote, "t")) == [0, 2]


@dataclass
class Sale:
    day: date
    price: Decimal
    tags: list[str]


class SaleModel(pydantic.BaseModel):
    day: date
    price: Decimal
    tags: list[str]


@pytest.mark.parametrize("kind", [Sale, SaleModel])
def test_typed_values_keep_their_types(store: Store, kind: Any) -> None:
    sale = kind(day=date(2013, 1, 2), price=Decimal("1.10"), tags=["a"])
    store.topic("shop.Sales", key=int, value=kind).append(sale, key=7, timestamp_ms=1001)
    rows = export(
        source(store, "shop.Sales", key=int, value=kind), "day, price, tags, _key, _type, epoch_ms(_timestamp)"
    )
    assert rows == [(sale.day, sale.price, '["a"]', 7, kind.__name__, 1001)]


def test_a_field_cannot_hide_the_offset(store: Store) -> None:
    store.topic("t", value=JSON).append({"_offset": 7})
    with pytest.raises(PipelineStepFailed, match="reserved fields"):
        export(source(store, "t"))


def test_the_files_of_a_lost_load_are_not_duplicated(store: Store) -> None:
    topic = store.topic("shop.Sales", value=JSON)
    for n, step in enumerate(["_store_current_state", "_store_load", "_store_current_state"]):
        topic.append(n)
        lose_load(store, topic.name, step)
        if step == "_store_current_state":
            with pytest.raises(PipelineStepFailed, match="would be loaded twice"):
                export(source(store, topic.name))
        assert export(source(store, topic.name, delete_incomplete=True)) == [*range(n + 1)]


def lose_load(store: Store, topic: str, step: str = "_store_current_state") -> None:
    with patch.object(module.FilesystemClient, step, crash), pytest.raises(PipelineStepFailed, match="crash"):
        export(source(store, topic))


@pytest.mark.parametrize("step", ["_store_current_state", pytest.param("_store_load", marks=pytest.mark.full)])
@pytest.mark.parametrize("table", ["u", pytest.param("t", marks=pytest.mark.full)])
@served_only_for_releases
def test_a_later_load_of_another_topic_does_not_hide_a_lost_one(store: Store, step: str, table: str) -> None:
    for name in "tu":
        store.topic(name, value=JSON).append(name)
    lose_load(store, "t", step)
    export(source(store, "u", delete_incomplete=True).apply_hints(table_name=table))
    assert sorted(export(source(store, "t", delete_incomplete=True))) == ["t", "u"]


@contextmanager
def overlapping(owner: Any, method: str, other_run: Callable[[], object]) -> Iterator[list[BaseException | None]]:
    """Finish another run just before the first call of a method. The list gets its error, or None."""
    original = getattr(owner, method)
    calls = itertools.count()
    errors = []

    def paused(*arguments: Any, **options: Any) -> Any:
        if next(calls) == 0:
            with ThreadPoolExecutor() as thread:  # dlt has one active pipeline in each thread
                errors.append(thread.submit(other_run).exception())
        return original(*arguments, **options)

    with patch.object(owner, method, paused):
        yield errors


def run_export(store: Store, folder: str, name: str = "export", topic: str = "t") -> None:
    lake(folder, name).run(source(store, topic, delete_incomplete=True), loader_file_format="parquet")


@pytest.mark.gate
@pytest.mark.parametrize(("name", "topic"), [("export", "t"), ("export", "u"), ("other", "t")])
@pytest.mark.parametrize("step", ["complete_load", "initialize_storage", "_store_load"])
@served_only_for_releases
def test_an_export_fails_while_another_one_loads(store: Store, step: str, name: str, topic: str) -> None:
    store.topic("t", value=JSON).append_many([0, 1, 2])
    store.topic("u", value=JSON).append(3)

    with overlapping(module.FilesystemClient, step, lambda: run_export(store, "second", name, topic)) as errors:
        run_export(store, "first")

    assert "is running" in str(errors[0])
    assert export(source(store, "t")) == [0, 1, 2]


@pytest.mark.parametrize("step", ["load", "extract"])
def test_an_export_fails_if_another_one_overtakes_it(store: Store, step: str) -> None:
    store.topic("t", value=JSON).append_many([0, 1, 2])

    with (
        overlapping(dlt.Pipeline, step, lambda: run_export(store, "second")) as errors,
        pytest.raises(PipelineStepFailed, match=r"pipeline\.drop\(\) to discard"),
    ):
        run_export(store, "first")

    assert errors == [None]
    assert export(source(store, "t")) == [0, 1, 2]


def test_a_load_is_not_resumed_after_its_files_were_deleted(store: Store) -> None:
    store.topic("t", value=JSON).append_many([0, 1, 2])
    lose_load(store, "t")
    lake("second").extract(source(store, "t", delete_incomplete=True))

    with pytest.raises(PipelineStepFailed, match="has changed the destination"):
        lake().run()

    assert export(source(store, "t")) == [0, 1, 2]


def test_the_loads_of_one_folder_do_not_exclude_each_other(store: Store) -> None:
    topic = store.topic("t", value=JSON)
    topic.append(0)
    lose_load(store, "t")
    for value in 1, 2:
        topic.append(value)
        lake().extract(source(store, "t"), loader_file_format="parquet")

    lake().run()

    assert export(source(store, "t")) == [0, 1, 2]


@pytest.mark.full
def test_two_spellings_of_a_dataset_share_their_locks(store: Store) -> None:
    store.topic("t", value=JSON).append_many([0, 1, 2])

    def other_run() -> None:
        lake("second").run(
            source(store, "t", delete_incomplete=True), dataset_name="Shop", loader_file_format="parquet"
        )

    with overlapping(module.FilesystemClient, "complete_load", other_run) as errors:
        run_export(store, "first")

    assert "is running" in str(errors[0])
    assert export(source(store, "t")) == [0, 1, 2]


@pytest.mark.full
def test_independent_exports_to_one_dataset_may_overlap(store: Store) -> None:
    for name in "tu":
        store.topic(name, value=JSON).append(name)

    with overlapping(module.FilesystemClient, "complete_load", lambda: run_export(store, "second", "other", "u")):
        run_export(store, "first")

    assert sorted(export(source(store, "t"))) == ["t", "u"]


@pytest.mark.full
def test_exports_to_a_database_do_not_share_its_staging_table(store: Store, tmp_path: Path) -> None:
    store.topic("t", value=JSON).append_many([0, 1, 2])
    target = dlt.destinations.duckdb(str(tmp_path / "reports.duckdb"))

    def run(folder: str) -> dlt.Pipeline:
        pipeline = dlt.pipeline("export", str(tmp_path / folder), destination=target)
        pipeline.run(source(store, "t"))
        return pipeline

    with overlapping(target.client_class, "create_table_chain_completed_followup_jobs", lambda: run("b")) as errors:
        first = run("a")

    assert "is running" in str(errors[0])
    with first.sql_client() as database:
        assert database.execute_sql("SELECT _value FROM t ORDER BY _offset") == [(0,), (1,), (2,)]


def test_neither_a_foreign_file_nor_a_last_copy_is_deleted(store: Store) -> None:
    topic = store.topic("t", value=JSON)
    topic.append(0)
    export(source(store, "t"))
    (path,) = Path("lake/shop/t").iterdir()
    path.rename(path.with_name("compacted-9999999999.123456.parquet"))
    assert export(source(store, "t", delete_incomplete=True)) == [0]
    topic.append(1)
    lose_load(store, "t")
    topic.delete_records({0: 2})
    with pytest.raises(PipelineStepFailed, match="skip_removed=True"):
        export(source(store, "t", delete_incomplete=True))
    assert len(list(path.parent.iterdir())) == 2


@pytest.mark.parametrize("names", [("userId", "user_id"), ("名前", "住所")])
def test_two_fields_never_share_a_column(store: Store, names: tuple[str, str], monkeypatch: pytest.MonkeyPatch) -> None:
    store.topic("t", value=JSON).append(dict(zip(names, (1, 2), strict=True)))
    with pytest.raises(PipelineStepFailed, match="SCHEMA__NAMING=direct"):
        export(source(store, "t"))
    monkeypatch.setenv("SCHEMA__NAMING", "direct")
    assert export(source(store, "t"), ", ".join(names)) == [(1, 2)]


def test_a_transformer_appends_only_to_topics(store: Store) -> None:
    @dlt.transformer
    def doubled(rows: Any) -> Any:
        yield [{"n": 2 * row["_value"]} for row in rows]

    store.topic("t", value=JSON).append(1)
    with pytest.raises(PipelineStepFailed, match="use add_map"):
        export(source(store, "t") | doubled)
    into(store).run(source(store, "t") | doubled)
    assert stored(store, "doubled") == [2]


@pytest.mark.full
def test_the_rows_of_one_record_are_not_merged_into_one(store: Store, tmp_path: Path) -> None:
    store.topic("t", value=JSON).append([1, 2])
    pipeline = dlt.pipeline("export", str(tmp_path), destination=dlt.destinations.duckdb(str(tmp_path / "d.duckdb")))
    items = source(store, "t").add_yield_map(lambda row: (row | {"n": n} for n in row["_value"]))
    with pytest.raises(PipelineStepFailed, match=r"add_yield_map .* primary key"):
        pipeline.run(items)
    pipeline.run(items.apply_hints(write_disposition="merge", primary_key=["_offset", "n"]))
    with pipeline.sql_client() as client:
        assert client.execute_sql("SELECT n FROM t ORDER BY n") == [(1,), (2,)]


def test_a_value_of_another_type_keeps_its_field(store: Store) -> None:
    rows = [{"price": 10}, {"price": 9.99}, {"price": "free"}, {"price": None}]
    into(store).run(rows, table_name="t")
    assert values(store, "t") == rows


@pytest.mark.full
def test_an_export_from_an_outdated_state_is_refused(store: Store) -> None:
    topic = store.topic("t", value=JSON)
    first = lake("first")
    for n, pipeline in enumerate([first, first, lake()]):
        topic.append(n)
        pipeline.run(source(store, "t"))
    with pytest.raises(PipelineStepFailed, match="local state"):
        first.run(source(store, "t"))


def test_the_rows_of_a_lost_load_are_merged_in_a_database(store: Store, tmp_path: Path) -> None:
    store.topic("t", value=JSON).append_many([1, 1, 2])
    store.topic("u", value=JSON).append(3)
    target = dlt.destinations.duckdb(str(tmp_path / "reports.duckdb"))
    pipeline = dlt.pipeline("export", str(tmp_path), destination=target)
    with patch.object(target.client_class, "complete_load", crash), pytest.raises(PipelineStepFailed, match="crash"):
        pipeline.run(source(store, "t"))
    pipeline.drop().run([source(store, "t"), source(store, "u")], table_name="t")
    with pipeline.sql_client() as db:
        assert db.execute_sql("SELECT _value FROM t ORDER BY _topic, _offset") == [(1,), (1,), (2,), (3,)]


@pytest.mark.full
@pytest.mark.parametrize("rotated", ["app.log.1", "app.log-20261231"])
def test_the_guide_follows_a_log_file(rotated: str) -> None:
    Path("follow.py").write_text((EXAMPLE / "follow.py").read_text())
    log = Path("app.log")

    def follow(contents: bytes) -> str:
        log.write_bytes(contents)
        runpy.run_path("follow.py", run_name="__main__")
        with kafkalite.connect("shop.klite") as store:
            return " ".join(value["line"] for value in values(store, "logs"))

    assert follow(b"a\nb") == "a"
    log.write_bytes(b"a\nbb\nc\n")
    log.rename(rotated)
    Path("app.log.2.gz").write_bytes(b"compressed\n")
    assert follow(b"d\n") == "a bb c d"
    assert follow(b"e\n\xff\n") == r"a bb c d e \xff"  # truncated, and longer than before
    with pytest.raises(PipelineStepFailed, match="was rewritten"):
        follow(b"e\nf\ng\n")
