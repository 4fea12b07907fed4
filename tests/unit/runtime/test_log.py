"""An outage or a repeated message is logged when it begins, rarely while it lasts, and when it ends."""

import logging
import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import StoreBusyError
from kafkalite.runtime import log
from kafkalite.runtime.log import Outage, rarely
from tests.conftest import OpenStore

DAY = 86_400


class Time:
    """The clock and the timers of `kafkalite.runtime.log`."""

    def __init__(self) -> None:
        self.now = 1000.0
        self.timers: list[Timer] = []

    def advance(self, seconds: float) -> None:
        self.now += seconds
        for timer in [pending for pending in self.timers if pending.due <= self.now]:
            timer.cancel()
            timer.call()


class Timer:
    def __init__(self, time: Time, seconds: float, call: Callable[[], None]) -> None:
        self.time = time
        self.due = time.now + seconds
        self.call = call

    def start(self) -> None:
        self.time.timers.append(self)

    def is_alive(self) -> bool:
        return self in self.time.timers

    def cancel(self) -> None:
        self.time.timers = [timer for timer in self.time.timers if timer is not self]


@pytest.fixture
def time(monkeypatch: pytest.MonkeyPatch) -> Iterator[Time]:
    fake_time = Time()
    monkeypatch.setattr(log, "monotonic", lambda: fake_time.now)
    monkeypatch.setattr("threading.Timer", lambda *arguments: Timer(fake_time, *arguments))
    yield fake_time
    log.end_repeated()


def test_an_outage_of_a_day(time: Time, caplog: pytest.LogCaptureFixture) -> None:
    outage = Outage("a task")
    minutes = list[int]()
    for second in range(0, DAY, 10):
        with outage:
            raise StoreBusyError(f"busy for {second} s")
        minutes += [second // 60] * (len(caplog.records) - len(minutes))
        time.advance(10)
    assert minutes == [0, 1, 3, 7, 15, 31, *range(63, 1440, 60)]
    assert caplog.messages[1] == "a task failed, and will be tried again: busy for 60 s (7 times in 60 s)"
    for _ in range(2):
        with outage:
            pass
    assert caplog.messages[len(minutes) :] == ["a task works again (it failed 8640 times in 86400 s)"]


def test_each_outage_and_each_new_cause_is_logged(time: Time, caplog: pytest.LogCaptureFixture) -> None:
    outage = Outage("a task")
    for _ in range(3):
        for cause in ["refused", "full"] * 10:
            outage.fail(cause)
        outage.end()
        time.advance(5)
    assert [message.split()[-1] for message in caplog.messages] == ["refused", "full", "s)"] * 3


@pytest.mark.parametrize("kind", ["flapping", "varying"])
def test_nothing_floods_the_log(time: Time, caplog: pytest.LogCaptureFixture, kind: str) -> None:
    outage = Outage("a task")
    for number in range(3600):
        if kind == "flapping":
            outage.fail("refused")
            outage.end()
        else:
            rarely.warning("user %s", "x" * (number % 500))
        time.advance(1)
    assert 0 < len(caplog.records) <= 6 * 2 * log.MAX_LINES


def test_one_success_does_not_end_a_shared_outage(time: Time, caplog: pytest.LogCaptureFixture) -> None:
    outage = Outage("a task", is_shared=True)
    for number in range(20):
        with outage:
            _ = 1 // (number % 2)
    assert [(record.levelname, bool(record.exc_info)) for record in caplog.records] == [("ERROR", True)]
    time.advance(60)
    assert caplog.messages[1:] == ["a task works again (it failed 10 times in 0 s)"]


@pytest.mark.usefixtures("time")
def test_an_essential_message_loses_only_its_traceback(caplog: pytest.LogCaptureFixture) -> None:
    for number in range(20):
        rarely.error("record %d", number, exc_info=KeyError(), is_essential=True)
    log.end_repeated()

    assert caplog.messages == [f"record {number}" for number in range(20)]
    assert [bool(record.exc_info) for record in caplog.records] == [True] * 5 + [False] * 15


def test_omitted_lines_are_counted_and_logged_at_debug(time: Time, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.DEBUG):
        for number in range(50):
            rarely.warning("record %d", number)
            time.advance(1)
    assert [record.levelname for record in caplog.records] == ["WARNING"] * 5 + ["DEBUG"] * 45
    caplog.clear()
    time.advance(58)
    assert not caplog.records
    time.advance(1)
    rarely.warning("record %d", 50)
    time.advance(DAY)
    assert caplog.messages == ["no longer repeated (50 times in 49 s): record 49", "record 50"]


@pytest.mark.usefixtures("time")
def test_rejected_share_records(open_store: OpenStore, caplog: pytest.LogCaptureFixture) -> None:
    store = open_store(":memory:")
    store.topic("jobs").append_many([b"job"] * 100)
    with store.share_group("q", "jobs") as queue:
        for record in queue.records(until="end", max_records=100):
            queue.reject(record)
            queue.commit()
    log.end_repeated()
    assert len(caplog.records) == 6
    assert "100 times" in caplog.messages[-1]


@pytest.mark.real_time
@pytest.mark.usefixtures("time")
def test_lines_of_the_kafka_client(caplog: pytest.LogCaptureFixture) -> None:
    config: Any = {"socket.connection.setup.timeout.ms": 1000}
    with socket.socket() as closed, pytest.raises(kafkalite.KafkaTimeoutError):  # noqa: PT012
        closed.bind(("127.0.0.1", 0))
        kafkalite.connect(f"kafka://127.0.0.1:{closed.getsockname()[1]}", config=config)
    assert 0 < sum("Connect to" in message for message in caplog.messages) <= 2 * log.MAX_SIMILAR
