"""The persistence module, on a file and over `kafka://`: the package's own test cases, and its SQLite module."""

import gc
import os
import random
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partialmethod
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import pytest
from eventsourcing.persistence import PersistenceError

import kafkalite

pytest.importorskip("eventsourcing")

from eventsourcing import persistence, sqlite
from eventsourcing.application import AggregateNotFoundError, Application
from eventsourcing.domain import Aggregate
from eventsourcing.persistence import IntegrityError, StoredEvent, Tracking
from eventsourcing.tests import application as application_cases
from eventsourcing.tests import persistence as cases
from eventsourcing.tests import projection as projection_cases
from eventsourcing.utils import Environment

from kafkalite.contrib import eventsourcing as module


@pytest.fixture(params=["file", "served"])
def local(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[kafkalite.Store]:
    """The store that the environment names. The package's cases do not close their factories, so this does."""
    factories = []
    initialize = module.Factory.__init__

    def remember(factory: module.Factory, env: Any) -> None:
        initialize(factory, env)
        factories.append(factory)

    monkeypatch.setattr(module.Factory, "__init__", remember)
    path = tmp_path / "store.klite"
    with kafkalite.connect(path) as store, kafkalite.serve(store, port=0) as server:
        monkeypatch.setenv("PERSISTENCE_MODULE", module.__name__)
        monkeypatch.setenv("KAFKALITE_STORE", str(path) if request.param == "file" else f"kafka://{server.bootstrap}")
        yield store
        for factory in factories:
            factory.close()
        assert store.check().ok


def factory(name: str = "Bank", **variables: str) -> module.Factory:
    return module.Factory(Environment(name, {**os.environ, **variables}))


class Counters(module.TrackingRecorder, projection_cases.EventCountersView):
    """A view that is kept in a topic."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self.counts = self.store.topic("counts", key=str, value=int, key_index=True)

    def count(self, name: str) -> int:
        return getattr(self.counts.get(name), "value", 0)

    def increment(self, name: str, tracking: Tracking) -> None:
        with self.store.transaction() as transaction:
            self.track(transaction, tracking)
            transaction.send(self.counts, getattr(transaction.get(self.counts, name), "value", 0) + 1, key=name)

    get_created_event_counter = partialmethod(count, "created")
    get_subsequent_event_counter = partialmethod(count, "subsequent")
    incr_created_event_counter = partialmethod(increment, "created")
    incr_subsequent_event_counter = partialmethod(increment, "subsequent")


def package_cases() -> Iterator[Any]:
    """The package's `unittest` cases. They are local, so that pytest runs them only with the fixture's parameters."""

    class Aggregates(cases.AggregateRecorderTestCase):
        def create_recorder(self):
            return factory().aggregate_recorder()

    class Applications(cases.ApplicationRecorderTestCase):
        def create_recorder(self):
            return factory().application_recorder()

    class TextIds(Applications):
        def create_recorder(self):
            return factory(ORIGINATOR_ID_TYPE="text").application_recorder()

        def new_originator_id(self):
            return f"account-{uuid4()}"

    class Order(cases.NonInterleavingNotificationIDsBaseCase):
        create_recorder = Applications.create_recorder

    class Positions(cases.TrackingRecorderTestCase):
        def create_recorder(self):
            return factory().tracking_recorder()

    class Processes(cases.ProcessRecorderTestCase):
        def create_recorder(self):
            return factory().process_recorder()

    class Factories(cases.InfrastructureFactoryTestCase):
        def setUp(self):
            self.env = Environment("Bank", os.environ)
            super().setUp()

        expected_factory_class = staticmethod(lambda: module.Factory)
        expected_aggregate_recorder_class = staticmethod(lambda: module.AggregateRecorder)
        expected_application_recorder_class = staticmethod(lambda: module.ApplicationRecorder)
        expected_tracking_recorder_class = staticmethod(lambda: module.TrackingRecorder)
        expected_process_recorder_class = staticmethod(lambda: module.ProcessRecorder)
        tracking_recorder_subclass = staticmethod(lambda: Counters)

    class Example(application_cases.ExampleApplicationTestCase):
        expected_factory_topic = f"{module.__name__}:Factory"

    class Views(projection_cases.EventCountersViewTestCase):
        def construct_event_counters_view(self):
            return factory().tracking_recorder(Counters)

    class Projections(projection_cases.AggregateEventCountersProjectionTestCase):
        view_class = Counters

    class Followers(projection_cases.EventSourcedProjectionTestCase):
        pass

    class Caches(application_cases.ApplicationTestCase):
        test_resolve_persistence_topics = None  # it needs an environment without PERSISTENCE_MODULE
        test_application_log = None  # it needs the default filter of warnings

    sample = (Aggregates, Applications, Order, Positions, Processes, Factories, Example, Views)
    for case in (*sample, TextIds, Projections, Followers, Caches):
        for name in dir(case):
            if name.startswith(("test", "optional_test")) and getattr(case, name):
                is_long = case not in sample or "concurrent" in name or "performance" in name
                yield pytest.param(case, name, id=f"{case.__name__}.{name}", marks=[pytest.mark.full] * is_long)


@pytest.mark.usefixtures("local")
@pytest.mark.parametrize(("case", "name"), list(package_cases()))
def test_a_case_of_the_package(case: Any, name: str) -> None:
    case(name).debug()


def outcome(method: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
    try:
        return method(*arguments, **options)
    except IntegrityError:
        return "refused"


@pytest.mark.usefixtures("local")
def test_versions_in_any_order_give_the_results_of_the_sqlite_module(seed: int, pytestconfig: pytest.Config) -> None:
    choose = random.Random(seed)
    reference = sqlite.SQLiteFactory({"SQLITE_DBNAME": ":memory:"})
    ours = factory().process_recorder()
    theirs = reference.process_recorder()
    highest = dict.fromkeys((uuid4(), uuid4()), 0)

    def compare(name: str, *arguments: Any, **options: Any) -> None:
        actual, expected = (outcome(getattr(recorder, name), *arguments, **options) for recorder in (ours, theirs))
        assert actual == expected, (name, arguments, options)

    def maybe(low: int, high: int) -> int | None:
        return choose.choice([None, choose.randint(low, high)])

    def new_event() -> StoredEvent:
        key = choose.choice(list(highest))
        version = highest[key] + choose.choice([1, 1, 1, 3, 5, 0, -1, -2, -7])
        highest[key] = max(highest[key], version)
        return StoredEvent(key, version, choose.choice("AB"), choose.randbytes(choose.randrange(3)))

    for step in range(300 if pytestconfig.getoption("full") else 60):
        tracking = choose.choice([None, Tracking("upstream", step - choose.randrange(4))])
        compare("insert_events", [new_event() for _ in range(choose.randrange(4))], tracking=tracking)
        compare("max_tracking_id", "upstream")
        for key, top in highest.items():
            bounds = {"gt": maybe(top - 12, top + 1), "lte": maybe(top - 12, top + 1)}
            compare("select_events", key, **bounds, desc=choose.random() < 0.6, limit=maybe(0, 3))
        compare("select_events", choose.choice(list(highest)), desc=True, limit=1)  # as for the latest snapshot
        if step % 3 == 0:
            compare("max_notification_id")
            query = (maybe(0, step + 2), choose.randrange(6), maybe(0, step + 2), choose.choice([(), ("A",)]))
            compare("select_notifications", *query, inclusive_of_start=choose.random() < 0.5)
    reference.close()


@pytest.mark.usefixtures("local")
def test_of_concurrent_writers_one_stores_each_version() -> None:
    key = uuid4()
    versions = [1, 2, 3, 9, 5, 4, 10, 7, 11, 12]
    recorders = [factory().application_recorder() for _ in range(4)]
    ready = threading.Barrier(len(recorders), timeout=60)

    def write(recorder: module.ApplicationRecorder) -> list[Any]:
        outcomes = []
        for version in versions:
            ready.wait()
            outcomes.append(outcome(recorder.insert_events, [StoredEvent(key, version, "A", b"")]))
        return outcomes

    with ThreadPoolExecutor(len(recorders)) as threads:
        refusals = [outcomes.count("refused") for outcomes in zip(*threads.map(write, recorders), strict=True)]
    assert refusals == [len(recorders) - 1] * len(versions)
    assert [event.originator_version for event in recorders[0].select_events(key)] == sorted(versions)


@pytest.mark.usefixtures("local")
def test_a_query_after_a_snapshot_reads_only_the_last_records(monkeypatch: pytest.MonkeyPatch) -> None:
    recorder = factory().aggregate_recorder()
    key = uuid4()
    counts = []
    recorder.insert_events([StoredEvent(key, version, "A", b"") for version in range(1, 1001)])
    tail = recorder.topic.tail
    monkeypatch.setattr(recorder.topic, "read", None)
    monkeypatch.setattr(recorder.topic, "tail", lambda n, key: counts.append(n) or tail(n, key=key))
    assert [event.originator_version for event in recorder.select_events(key, desc=True, limit=1)] == [1000]
    assert recorder.select_events(key, gt=1000) == []
    assert [event.originator_version for event in recorder.select_events(key, gt=990)] == list(range(991, 1001))
    assert counts == [10]


@pytest.mark.usefixtures("local")
def test_an_erased_aggregate_leaves_gaps_that_readers_pass() -> None:
    with Application[UUID]() as application:
        aggregates = [Aggregate() for _ in range(5)]
        for aggregate in aggregates:
            application.save(aggregate)
        recorder = application.recorder
        for erased in aggregates[::2]:
            recorder.topic.delete_key(str(erased.id))
        with pytest.raises(AggregateNotFoundError):
            application.repository.get(aggregates[0].id)
        assert [notification.id for notification in recorder.select_notifications(1, 2)] == [2, 4]
        assert recorder.max_notification_id() == 4
        with recorder.subscribe() as subscription:
            assert next(subscription).id == 2
            assert next(subscription).id == 4
            application.save(Aggregate())
            assert next(subscription).id == 6


@pytest.mark.usefixtures("local")
def test_a_subscription_may_start_past_the_end_and_be_stopped_by_another_thread() -> None:
    recorder = factory().application_recorder()
    with ThreadPoolExecutor(1) as thread, recorder.subscribe(gt=2) as subscription:
        recorder.insert_events([StoredEvent(uuid4(), 1, "A", b"") for _ in range(3)])
        assert next(subscription).id == 3
        rest = thread.submit(list, subscription)
        subscription.stop()
        assert rest.result(60) == []


def test_applications_share_a_store_and_other_readers_see_their_events(local: kafkalite.Store) -> None:
    key = uuid4()
    factory("Bank").process_recorder().insert_events([StoredEvent(key, 1, "bank:Opened", b"{}")])
    assert factory("Shop").application_recorder().max_notification_id() is None
    assert local.topics() == ["bank_events", "bank_tracking", "shop_events"]
    (record,) = local.topic("bank_events").read()
    assert record.key == str(key).encode()
    assert record.value == b"{}"
    assert dict(record.headers) == {"version": b"1", "type": b"bank:Opened"}


@pytest.mark.usefixtures("local")
def test_errors_are_the_packages_and_say_what_to_do() -> None:
    for variable, value in ("KAFKALITE_STORE", ""), ("ORIGINATOR_ID_TYPE", "int"), ("KAFKALITE_SETTINGS", "a=b"):
        with pytest.raises(OSError, match=variable):
            factory(**{variable: value})
    with pytest.raises(OSError, match="name a subclass"):
        factory(PROCESS_RECORDER_TOPIC="eventsourcing.popo:POPOProcessRecorder").process_recorder()
    with pytest.raises(persistence.ProgrammingError, match=r"no.such.setting"):
        factory(KAFKALITE_SETTINGS='{"no.such.setting": 1}')
    with pytest.raises(persistence.ProgrammingError, match="bank_events"):
        factory(CREATE_TABLE="no").application_recorder()
    closed = factory()
    recorder = closed.application_recorder()
    subscription = recorder.subscribe()
    closed.close()
    for call in (recorder.max_notification_id, subscription.__next__):
        with pytest.raises(persistence.ProgrammingError, match="closed"):
            call()


@pytest.mark.usefixtures("local")
def test_the_finalizer_of_an_application_does_not_close_its_store() -> None:
    """The garbage collector may run it inside a commit."""
    store = Application[UUID]().factory.store
    gc.collect()
    assert store.topics() == ["application_events"]


@pytest.mark.parametrize("count", [10, pytest.param(70_000, marks=pytest.mark.full)])
def test_large_events_snapshots_and_saves_are_stored(local: kafkalite.Store, count: int) -> None:
    local.topic("bank_snapshots", partitions=1, key_index=True)  # it exists, with Kafka's limit
    events = factory().process_recorder()
    snapshots = factory().aggregate_recorder("snapshots")
    for recorder in (events, snapshots):
        large = StoredEvent(uuid4(), 1, "Large", bytes(40 << 20))
        recorder.insert_events([large])
        assert recorder.select_events(large.originator_id) == [large]
    events.insert_events(
        [StoredEvent(uuid4(), 1, "Large", bytes(2 << 20)) for _ in range(20)], tracking=Tracking("a", 1)
    )
    events.insert_events([StoredEvent(large.originator_id, number, "Small", b"") for number in range(count)])
    assert len(events.select_notifications(1, 100_000)) == count + 21


def test_only_a_snapshot_is_skipped_if_it_is_too_large(
    local: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    for purpose in ("events", "snapshots"):
        local.topic(f"bank_{purpose}", partitions=1, key_index=True, max_message_bytes=5000)
    large = StoredEvent(uuid4(), 1, "Large", bytes(6000))
    factory().aggregate_recorder("snapshots").insert_events([large])
    assert "a snapshot was skipped" in caplog.text
    with pytest.raises(PersistenceError, match="max_message_bytes"):
        factory().aggregate_recorder().insert_events([large])


def test_an_operators_limit_is_kept(local: kafkalite.Store) -> None:
    local.topic("bank_events", partitions=1, key_index=True, max_message_bytes=5000)
    assert factory().application_recorder().topic.settings["max_message_bytes"] == 5000


def test_any_name_has_its_own_topics(local: kafkalite.Store) -> None:
    names = ["a b", "a-b", "a_b", "a.b", "a/b", "銀行", "店舗", "x" * 242, "a" + "x" * 300, "b" + "x" * 300, "__a", ""]
    for name in names:
        recorder = factory(name, ORIGINATOR_ID_TYPE="text").process_recorder()
        event = StoredEvent(name, 1, name, b"")
        assert recorder.insert_events([event], tracking=Tracking(name, 2**62)) == [1]
        assert recorder.select_events(name) == [event]
        assert recorder.max_tracking_id(name) == 2**62
    assert {"a-b_events", "a.b_events", "x" * 242 + "_events"} <= set(local.topics())
