"""Pools of worker processes: what is handled, what is tried again, what is given up, and how they end."""

import functools
import multiprocessing
import os
import sys
import time
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from kafkalite.groups import worker_pool as pool
from kafkalite.groups.admin import describe_group
from tests.default.groups import worker_handlers as handlers
from tests.default.groups.worker_handlers import PATIENCE_S, events, values


@pytest.fixture
def store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[kafkalite.Store]:
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("dead")
        yield store
        assert store.check().ok


def fill(store: kafkalite.Store, *partitions: list[bytes]) -> kafkalite.Topic[bytes, Any]:
    topic = store.topic("jobs", partitions=len(partitions))
    for number, given in enumerate(partitions):
        topic.append_many(given, partition=number)
    return topic


def committed(store: kafkalite.Store, group_id: str = "g") -> list[int | None]:
    return [one.committed for one in describe_group(store, group_id).partitions]


def until(ready: Callable[[], object]) -> None:
    patience = time.monotonic() + PATIENCE_S
    while not ready():
        assert time.monotonic() < patience
        time.sleep(0.005)


def headers(letter: kafkalite.Record[Any, Any]) -> dict[str, str]:
    prefix = "_dlq.errors."
    return {
        name.removeprefix(prefix): (text or b"").decode() for name, text in letter.headers if name.startswith(prefix)
    }


# What is handled


def test_several_processes_share_the_partitions_and_each_record_is_handled_once(store: kafkalite.Store) -> None:
    fill(store, *([b"%d-%d" % (number, at) for at in range(5)] for number in range(6)))
    group = store.consumer_group("g", "jobs")
    assert group.run(handlers.wait_for_another, workers=2, until="end") is None  # type: ignore[func-returns-value]
    assert sorted(values("handled")) == sorted(f"{number}-{at}" for number in range(6) for at in range(5))
    pids = {pid for _, _, pid in events()}
    assert len(pids) == 2
    assert str(os.getpid()) not in pids
    assert committed(store) == [5] * 6
    assert describe_group(store, "g").members == ()


def test_a_worker_that_read_to_the_end_is_left_to_end_by_itself(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    store.consumer_group("g", "jobs").run(handlers.handle_and_note_the_end, until="end")
    assert values("ended") == ["a"]


def test_order_holds_in_each_partition_over_retries(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    status = pool.run(store.consumer_group("g", "jobs"), handlers.fail_twice_at_bad, until="end")
    assert values("began") == ["a", "bad", "bad", "bad", "c"]
    assert values("handled") == ["a", "bad", "c"]
    assert (status.handled, status.retried, status.letters, status.restarts) == (3, 2, 0, 0)


def test_static_members_get_names_of_their_own(store: kafkalite.Store) -> None:
    fill(store, [b"a"], [b"b"])
    store.consumer_group("g", "jobs", group_instance_id="here").run(handlers.handle, workers=2, until="end")
    assert sorted(values("handled")) == ["a", "b"]
    assert {one.instance_id for one in describe_group(store, "g").members} == {"here-1", "here-2"}


# What fails


def test_record_that_fails_its_retries_goes_to_the_dead_letter_topic_as_it_was(store: kafkalite.Store) -> None:
    topic = store.topic("jobs")
    topic.append(b"a")
    topic.append(b"bad", key=b"k", headers=[("trace", b"\x00\xff")], timestamp_ms=123)
    topic.append(b"c")
    status = pool.run(
        store.consumer_group("g", "jobs"), handlers.fail_at_bad, retries=1, dead_letter="dead", until="end"
    )
    assert values("began") == ["a", "bad", "bad", "c"]
    (letter,) = store.topic("dead").read()
    assert (letter.key, letter.value, letter.timestamp_ms, letter.headers[0]) == (
        b"k",
        b"bad",
        123,
        ("trace", b"\x00\xff"),
    )
    assert headers(letter) == {
        "topic": "jobs", "partition": "0", "offset": "1", "group": "g", "delivery.count": "2",
        "message": "failed 2 times, at last with ValueError: this one is bad",
    }  # fmt: skip
    assert committed(store) == [3]
    assert (status.handled, status.letters) == (2, 1)


def test_letter_and_offset_are_one_commit(store: kafkalite.Store) -> None:
    fill(store, [b"bad"])
    before = store.stats()
    pool.run(store.consumer_group("g", "jobs"), handlers.fail_at_bad, retries=0, dead_letter="dead", until="end")
    assert committed(store) == [1]
    assert store.topic("dead").end_offsets() == {0: 1}
    assert store.stats() != before


def test_record_that_kills_three_workers_ends_the_group_without_a_dead_letter_topic(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    with pytest.raises(WorkerError, match=r"'jobs', partition 0, offset 1 killed its worker 3 times") as raised:
        store.consumer_group("g", "jobs").run(handlers.die_of_bad)
    assert raised.value.record == ("jobs", 0, 1)
    assert values("began") == ["a", "bad", "bad", "bad"]
    assert committed(store) == [1]


def test_record_that_cannot_be_decoded_goes_to_the_dead_letter_topic_raw(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"1", b"{broken", b"3"])
    group = store.consumer_group("g", store.topic("jobs", value=kafkalite.JSON))
    group.run(handlers.reset_at_bad, dead_letter=store.topic("dead"), until="end")
    assert values("handled") == ["1", "3"]
    (letter,) = store.topic("dead").read()
    assert letter.value == b"{broken"
    assert headers(letter)["message"].startswith("cannot be decoded: ")


def test_skip_gives_up_what_fails_and_what_cannot_be_decoded(
    store: kafkalite.Store, caplog: pytest.LogCaptureFixture
) -> None:
    store.topic("jobs").append_many([b"a", b"b", b"bad", b"d"], keys=[b"k", b"\xff", b"k", b"k"])
    group = store.consumer_group("g", store.topic("jobs", key=str), on_error="skip")
    group.run(handlers.fail_at_bad, retries=0, until="end")
    assert values("handled") == ["a", "d"]
    assert committed(store) == [4]
    assert "offset 1 cannot be decoded" in caplog.text
    assert "offset 2 failed 1 times, at last with ValueError: this one is bad; skipped" in caplog.text


# Share groups


def test_workers_of_a_share_group_take_records_from_the_same_partition(store: kafkalite.Store) -> None:
    fill(store, [b"%d" % number for number in range(10)])
    store.share_group("g", "jobs").run(handlers.wait_for_another, workers=2, until="end")
    assert sorted(values("handled")) == sorted(map(str, range(10)))
    assert len({pid for _, _, pid in events()}) == 2


def test_share_group_delivers_a_failed_record_again_and_gives_it_up_at_last(store: kafkalite.Store) -> None:
    fill(store, [b"a", b"bad", b"c"])
    group = store.share_group("g", "jobs", max_delivery_count=2, dead_letter="dead")
    status = pool.run_share_group(group, handlers.fail_at_bad, until="end")
    assert values("began") == ["a", "bad", "c", "bad"]  # the others go on
    (letter,) = store.topic("dead").read()
    assert (letter.value, headers(letter)["delivery.count"]) == (b"bad", "2")
    assert headers(letter)["message"] == "failed at delivery 2 of 2 with ValueError: this one is bad"
    assert (status.handled, status.retried, status.letters, status.restarts) == (2, 1, 1, 0)
    assert describe_group(store, "g").lag == 0


def test_share_group_gives_up_at_once_what_cannot_be_decoded(store: kafkalite.Store) -> None:
    store.topic("jobs").append_many([b"1", b"{broken", b"3"])
    group = store.share_group("g", store.topic("jobs", value=kafkalite.JSON), dead_letter="dead")
    group.run(handlers.reset_at_bad, until="end")
    assert values("handled") == ["1", "3"]
    assert [letter.value for letter in store.topic("dead").read()] == [b"{broken"]


def test_share_group_that_is_entered_is_refused(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with store.share_group("g", "jobs") as group, pytest.raises(kafkalite.ConcurrentUseError, match="is entered"):
        group.run(handlers.handle)


def test_more_workers_than_partitions_are_told_the_way_out(store: kafkalite.Store) -> None:
    fill(store, [b"a"], [b"b"])
    with pytest.warns(RuntimeWarning, match="5 workers for 2 partitions.* 3 will have nothing to do.*a share group"):
        pool._warn_of_idle_workers(store.consumer_group("g", "jobs"), 5)
    pool._warn_of_idle_workers(store.consumer_group("g", "jobs"), 2)


# What is refused


class AsynchronousDesk:
    async def __call__(self, record: object) -> None: ...


def local() -> Callable[..., object]:
    def inner(record: object) -> None: ...

    return inner


@pytest.mark.parametrize(
    ("handler", "why"),
    [
        (lambda record: None, "it is a lambda"),
        (local(), "it is defined inside of a function"),
        (functools.partial(local()), "cannot be imported by worker processes"),
        (handlers.asynchronous, "is asynchronous"),
        (AsynchronousDesk(), "is asynchronous"),
        ("tests.handle", "give a function that takes a record"),
    ],
)
def test_handler_that_no_other_process_can_import_is_refused_saying_why(
    store: kafkalite.Store, handler: Any, why: str
) -> None:
    fill(store, [b"a"])
    with pytest.raises(kafkalite.ConfigError, match=why):
        store.consumer_group("g", "jobs").run(handler)


def test_handler_of_an_interpreter_is_refused(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    typed = types.ModuleType("__main__")
    typed.__spec__ = None
    exec("def handler(record): ...", vars(typed))
    monkeypatch.setitem(sys.modules, "__main__", typed)
    fill(store, [b"a"])
    with pytest.raises(kafkalite.ConfigError, match="typed into an interpreter"):
        store.consumer_group("g", "jobs").run(typed.handler)


def test_worker_that_never_gets_so_far_as_to_join_ends_the_group(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with pytest.raises(WorkerError, match="ended with status 7 3 times before it had joined"):
        pool.run(store.consumer_group("g", "jobs"), handlers.handle, begin=functools.partial(os._exit, 7))


def test_worker_starts_no_workers(store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(multiprocessing.current_process(), "name", "kafkalite-worker-1")
    fill(store, [b"a"])
    with pytest.raises(kafkalite.ConfigError, match='under `if __name__ == "__main__":`'):
        store.consumer_group("g", "jobs").run(handlers.handle, until="end")


@pytest.mark.parametrize(
    ("given", "error", "why"),
    [
        ({"workers": 0}, kafkalite.ConfigError, "workers=0"),
        ({"workers": True}, kafkalite.ConfigError, "workers=True"),
        ({"retries": -1}, kafkalite.ConfigError, "retries=-1"),
        ({"until": "latest"}, kafkalite.ConfigError, "until='latest'"),
        ({"dead_letter": "nowhere"}, kafkalite.UnknownTopicError, "nowhere"),
        ({"dead_letter": "jobs"}, kafkalite.ConfigError, "the group itself reads"),
        ({"on_error": "ignore"}, kafkalite.ConfigError, "give one of 'raise', 'skip', 'dead_letter'"),
    ],
)
def test_what_cannot_be_is_refused_before_a_process_is_started(
    store: kafkalite.Store, given: dict[str, Any], error: type[Exception], why: str
) -> None:
    fill(store, [b"a"])
    with pytest.raises(error, match=why):
        store.consumer_group("g", "jobs").run(handlers.handle, **given)


def test_group_that_is_entered_or_does_not_commit_is_refused(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    with store.consumer_group("g", "jobs") as group, pytest.raises(kafkalite.ConcurrentUseError, match="is entered"):
        group.run(handlers.handle)
    with pytest.raises(kafkalite.ConfigError, match="enable_auto_commit=False"):
        store.consumer_group("g", "jobs", enable_auto_commit=False).run(handlers.handle)


def test_callback_that_no_other_process_can_import_is_refused(store: kafkalite.Store) -> None:
    fill(store, [b"a"])
    group = store.consumer_group("g", "jobs", on_assigned=lambda *_: None)
    with pytest.raises(kafkalite.ConfigError, match="have to be importable by name"):
        group.run(handlers.handle)
