"""A signal handler that interrupts kafkalite may call only `stop()` and `close()`, on a file and over kafka://."""

import contextlib
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from itertools import repeat
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import kafkalite
from kafkalite import Store
from kafkalite.api.groups.loops import PolledRecords
from kafkalite.errors import ClosedError, DeliveryError, InterruptedCallError
from kafkalite.system import disk, wakeup
from tests.kit import procs
from tests.kit.manual_clock import until

Handle = Callable[[Callable[[], object]], None]
NEVER_MS = 3_600_000
STEPS = ["write", "index commit", "flush"]


@pytest.fixture
def handle() -> Iterator[Handle]:
    """Install a function as the handler of SIGUSR1."""
    before = signal.getsignal(signal.SIGUSR1)
    yield lambda call: signal.signal(signal.SIGUSR1, lambda *_: call()) and None
    signal.signal(signal.SIGUSR1, before)
    disk.on_fault_point = None
    sys.setprofile(None)


@pytest.fixture(params=["file", "served"])
def target(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Path | str]:
    """A store with an empty topic `t`. Another handle keeps it open."""
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("t")
        if request.param == "file":
            yield store.path
            return
        with kafkalite.serve(store, port=0) as server:
            yield f"kafka://{server.bootstrap}"


def interrupt_at(step: str) -> None:
    """Raise the signal at the main thread's next disk step of this name."""

    def hook(name: str) -> None:
        if name == step and threading.current_thread() is threading.main_thread():
            disk.on_fault_point = None
            signal.raise_signal(signal.SIGUSR1)

    disk.on_fault_point = hook


def interrupt_in(*functions: str) -> None:
    """Run the handler when one of these functions of kafkalite starts, and pass it that frame as Python does."""

    def profile(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_name in functions and "kafkalite" in frame.f_globals["__name__"]:
            sys.setprofile(None)
            signal.getsignal(signal.SIGUSR1)(signal.SIGUSR1, frame)

    sys.setprofile(profile)


def values(target: Path | str) -> list[bytes]:
    with kafkalite.connect(target) as store:
        return [record.value for record in store.topic("t").read()]


def outcome(call: Callable[[], object]) -> type:
    try:
        return type(call())
    except kafkalite.KafkaliteError as error:
        return type(error)


def test_every_other_call_is_refused_and_has_no_effect(target: Path | str, handle: Handle) -> None:
    with (
        kafkalite.connect(target) as store,
        store.producer(linger_ms=NEVER_MS) as producer,
        store.consumer_group("g", ["t"]) as group,
        store.transaction() as transaction,
        store.autocommit(),
    ):
        topic = store.topic("t")
        producer.send(topic, b"before").result()
        reader = topic.batches()
        outcomes = []
        calls = [
            lambda: topic.append(b"handler"),
            lambda: topic.append_many([b"handler"]),
            lambda: producer.send(topic, b"handler"),
            lambda: producer.send_many(topic, [b"handler"]),
            lambda: transaction.send(topic, b"handler"),
            lambda: topic.partition_count,
            lambda: next(reader),
            *(producer.flush, transaction.commit, topic.end_offsets, store.topics, group.commit, group.poll),
        ]

        handle(lambda: outcomes.extend(map(outcome, calls)))
        interrupt_in("commit_all", "_finish")
        appended = topic.append(b"interrupted")

        assert appended.offset == 1
        assert outcomes == [InterruptedCallError] * len(calls)
    assert values(target) == [b"before", b"interrupted"]


def test_a_handler_that_deletes_its_arguments_is_recognized(tmp_path: Path, handle: Handle) -> None:
    outcomes = []

    def handler(number: int, frame: object) -> None:
        del number, frame
        outcomes.append(outcome(store.topics))

    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t")
        signal.signal(signal.SIGUSR1, handler)
        interrupt_at("write")
        topic.append(b"v")
    assert outcomes == [InterruptedCallError]


def test_user_code_and_handlers_that_interrupt_it_may_call_anything(target: Path | str, handle: Handle) -> None:
    with kafkalite.connect(target) as store:
        topic = store.topic("t")

        def user_code(*_: object) -> None:
            topic.append(b"user")
            signal.raise_signal(signal.SIGUSR1)

        handle(lambda: topic.append(b"handler"))
        topic.append_many(user_code() or b"many" for _ in range(1))
        with store.consumer_group("g", ["t"], on_assigned=user_code) as group:
            for _ in group.records(until="end", max_records=1):
                user_code()
    assert values(target) == [b"user", b"handler", b"many", *[b"user", b"handler"] * 2]


@pytest.mark.parametrize("step", STEPS)
@pytest.mark.parametrize("call", ["append", "result"])
def test_close_completes_when_the_interrupted_commit_returns(
    tmp_path: Path, handle: Handle, call: str, step: str
) -> None:
    store = kafkalite.connect(tmp_path / "s.klite")
    topic = store.topic("t")
    producer = store.producer(linger_ms=NEVER_MS)
    handle(store.close)
    interrupt_at(step)
    done = topic.append(b"interrupted") if call == "append" else producer.send(topic, b"interrupted").result()
    assert done.offset == 0
    assert outcome(store.topics) is ClosedError
    with kafkalite.connect(tmp_path / "s.klite") as again:
        assert [record.value for record in again.topic("t").read()] == [b"interrupted"]
        assert again.check().ok


def test_close_completes_and_flushes_when_the_interrupted_call_raises(target: Path | str, handle: Handle) -> None:
    store = kafkalite.connect(target)
    topic = store.topic("t")
    producer = store.producer(linger_ms=NEVER_MS)
    producer.send(topic, b"pending")
    handle(lambda: (store.close(), sys.exit(repr(store))))
    interrupt_in("commit_all")
    with pytest.raises(SystemExit) as caught:
        topic.append(b"interrupted")
    assert "closed" not in str(caught.value).rpartition("'")[2]
    assert outcome(store.topics) is ClosedError
    assert values(target) == [b"pending"]


def test_a_deferred_close_that_fails_does_not_fail_a_committed_append(
    tmp_path: Path, handle: Handle, monkeypatch: pytest.MonkeyPatch
) -> None:
    printed = []
    monkeypatch.setattr(sys, "excepthook", lambda kind, *_: printed.append(kind))
    with kafkalite.connect(tmp_path / "s.klite") as store:
        topic = store.topic("t")
        producer = store.producer(linger_ms=NEVER_MS)
        producer.send(store.topic("deleted"), b"lost")
        store.delete_topic("deleted")
        handle(producer.close)
        interrupt_at("write")
        assert topic.append(b"v").offset == 0
    assert printed == [DeliveryError]


WAITS: dict[str, Callable[[Store, contextlib.ExitStack], tuple[Any, Callable[[], Any]]]] = {
    "read": lambda store, _: (store, store.topic("t").read(until=None).__next__),
    "group": lambda store, stack: (
        group := stack.enter_context(store.consumer_group("g", ["t"])),
        iter(group).__next__,
    ),
    "poll": lambda store, stack: (
        group := stack.enter_context(store.consumer_group("g", ["t"])),
        lambda: group.poll(timeout=None)[0],
    ),
    "share": lambda store, stack: (group := stack.enter_context(store.share_group("g", ["t"])), iter(group).__next__),
}
REMOTE_WAITS = {"read": "_fetch", "group": "fetch", "poll": "fetch", "share": "wait"}
"""The function in which each call waits over kafka://."""


@pytest.mark.parametrize("closes", ["store", "itself", "unrelated"])
@pytest.mark.parametrize("wait", WAITS)
def test_close_wakes_a_call_that_waits_for_records(
    target: Path | str, handle: Handle, monkeypatch: pytest.MonkeyPatch, wait: str, closes: str
) -> None:
    monkeypatch.setattr(wakeup, "MAX_SLEEP", 3600.0)
    with kafkalite.connect(target) as store, contextlib.ExitStack() as stack:
        owner, take = WAITS[wait](store, stack)
        producer = stack.enter_context(store.producer(linger_ms=NEVER_MS))
        handle({"store": store, "itself": owner, "unrelated": producer}[closes].close)
        if closes == "unrelated":
            producer.send("t", b"flushed by close")
        interrupt_in(REMOTE_WAITS[wait] if isinstance(target, str) else "sleep")
        if closes == "unrelated":
            assert take().value == b"flushed by close"
        else:
            assert outcome(take) is ClosedError


def close_in_callback(target: str, callback: str, closes: str) -> None:
    def close(*_: object) -> None:
        (store if closes == "store" else group).close()

    with kafkalite.connect(target) as store, kafkalite.connect(target) as other:
        store.topic("two", partitions=2).append(b"v")
        options: dict[str, Any] = {callback: close}
        group = store.consumer_group("g", ["two"], **options)
        second = other.consumer_group("g", ["two"])
        with contextlib.suppress(ClosedError), group:  # nothing else ends the loop
            while True:
                if group.assignment:
                    second.join()
                group.poll(timeout=0.1)
        with second:
            until(lambda: (second.poll(timeout=0.1), len(second.assignment))[1] == 2)


@pytest.mark.parametrize("closes", ["store", "group"])
@pytest.mark.parametrize("callback", ["on_assigned", "on_revoked"])
def test_a_rebalance_callback_may_close(target: Path | str, callback: str, closes: str) -> None:
    poisoned = {"MALLOC_PERTURB_": "165"}  # glibc overwrites freed memory, so librdkafka crashes if it uses any
    with procs.function(f"{__name__}:close_in_callback", target, callback, closes, env=poisoned) as child:
        child.succeed()


def test_close_ends_a_send_many_of_an_endless_iterable(target: Path | str, handle: Handle) -> None:
    with kafkalite.connect(target) as store, store.producer() as producer:
        handle(producer.close)
        interrupt_in("by_partition")
        assert outcome(lambda: producer.send_many("t", repeat(b"v"))) is ClosedError
    assert len(values(target)) == kafkalite.api.producer.RECORDS_PER_CHUNK


def test_close_ends_a_send_many_of_an_endless_generator(target: Path | str, handle: Handle) -> None:
    with kafkalite.connect(target) as store, store.producer() as producer:
        handle(producer.close)
        interrupt_in("add_record")
        assert outcome(lambda: producer.send_many("t", iter(lambda: b"v", None))) is ClosedError
    assert values(target) == [b"v"]


def test_a_share_group_refuses_a_commit_and_defers_close(tmp_path: Path, handle: Handle) -> None:
    outcomes = []
    with kafkalite.connect(tmp_path / "s.klite") as store, store.share_group("g", [store.topic("t")]) as group:
        store.topic("t").append(b"v")
        handle(lambda: outcomes.extend(map(outcome, (group.commit, group.close))))
        interrupt_in("commit_all")
        assert outcome(group.poll) in (list, PolledRecords, ClosedError)
        assert outcomes == [InterruptedCallError, type(None)]
        assert outcome(group.poll) is ClosedError
        with store.share_group("g", ["t"]) as other:
            assert [record.value for record in other.records(until="end")] == [b"v"]
