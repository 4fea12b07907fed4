"""An alarm's `TimeoutError` reaches the caller unchanged, although it looks like the error of a system call."""

import errno
import gc
import itertools
import random
import signal
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.config import resolved
from kafkalite.errors import DeliveryError
from kafkalite.network.client.connection import ClusterConnection
from kafkalite.system import disk, locks
from kafkalite.system.shared_page import SharedPage
from tests.kit import procs
from tests.kit.forked_child import forked
from tests.kit.manual_clock import until

pytestmark = pytest.mark.filterwarnings("ignore::ResourceWarning")

Call = Callable[[], object]
Place = tuple[str, int, str, int]
"""The name and the current instruction of a function, and of its caller."""
WATCHED_MODULES = ("kafkalite.", "genericpath", "posixpath", "socket")
"""Some functions of `os.path` drop every `OSError`, so kafkalite must not call them."""


@pytest.fixture(autouse=True)
def collect_garbage() -> Iterator[None]:
    """An interrupt right after `open` leaves a file to the collector, whose warning must not fail a later test."""
    yield
    gc.collect()


class Alarm:
    """Raises `error` at the first place that is not in `visited`, of those at which Python runs signal handlers.

    Those are the entry of a function and the return from a call of C code. Like a handler, a profile function is passed
    the frame that it interrupts.
    """

    def __init__(self, error: BaseException, visited: set[Place]) -> None:
        self.error = error
        self.place: Place | None = None
        self._visited = visited

    def __call__(self, frame: FrameType, event: str, function: Any) -> None:
        if event not in ("call", "c_return") or not frame.f_globals.get("__name__", "").startswith(WATCHED_MODULES):
            return

        caller = frame.f_back or frame
        place = (frame.f_code.co_qualname, frame.f_lasti, caller.f_code.co_qualname, caller.f_lasti)
        if place not in self._visited:
            self._visited.add(place)
            self.place = place
            raise self.error


def interrupt_everywhere(
    prepare: Callable[[], AbstractContextManager[Call]], make_error: Callable[[], BaseException] = TimeoutError
) -> list[str]:
    """Interrupt a call at one place after another. Describe the places whose exception did not reach the caller."""
    with prepare() as call:
        call()  # This imports what the call needs.

    failures: list[str] = []
    visited: set[Place] = set()
    raised: list[BaseException | None] = []
    with pytest.MonkeyPatch.context() as patch:
        # Python itself drops an exception in a finalizer.
        patch.setattr(sys, "unraisablehook", lambda details: raised.append(details.exc_value))
        while True:
            alarm = Alarm(make_error(), visited)
            with prepare() as call:
                raised.clear()
                try:
                    sys.setprofile(alarm)
                    call()
                except (Exception, KeyboardInterrupt) as error:
                    raised.append(error)
                finally:
                    sys.setprofile(None)
                    print("interrupted at", alarm.place)

            if not alarm.place:
                assert len(visited) > 10
                return failures
            if alarm.error not in raised:
                failures.append(f"{alarm.place}: {raised}")


@contextmanager
def appending(store: kafkalite.Store) -> Iterator[Call]:
    yield partial(store.topic("orders", value=kafkalite.JSON).append, {"item": "tea"})


@contextmanager
def reading(store: kafkalite.Store) -> Iterator[Call]:
    orders = store.topic("orders", value=kafkalite.JSON)
    if not any(orders.read()):
        orders.append({"item": "tea" * 1000})
    yield lambda: list(orders.read())


@contextmanager
def sending(store: kafkalite.Store) -> Iterator[Call]:
    orders = store.topic("orders")
    with suppress(DeliveryError), store.producer(linger_ms=3_600_000) as producer:
        yield lambda: producer.send(orders, b"tea").result()


@contextmanager
def committing(store: kafkalite.Store) -> Iterator[Call]:
    orders = store.topic("orders")

    def commit() -> None:
        with store.transaction() as transaction:
            transaction.send(orders, b"tea")

    yield commit


@contextmanager
def polling(store: kafkalite.Store) -> Iterator[Call]:
    orders = store.topic("orders")
    orders.append(b"tea")

    def poll() -> None:
        group.poll(timeout=0)
        group.commit()
        group.poll(timeout=0.002)

    with store.consumer_group("billing", [orders]) as group:
        yield poll


@pytest.mark.store("file", "directory")
@pytest.mark.parametrize("prepare", [appending, reading, sending, committing, polling])
def test_a_timeout_passes_every_place_of_a_call(store: kafkalite.Store, prepare: Any) -> None:
    assert interrupt_everywhere(partial(prepare, store)) == []
    assert not engine_of(store).index.positions().flush_failed


@pytest.mark.store("file")
def test_a_timeout_passes_an_append_that_wakes_a_reader(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    make_error = partial(TimeoutError, errno.ETIMEDOUT, "too slow")
    store.topic("orders", value=kafkalite.JSON).append({})
    follow = (
        "import sys, kafkalite\nfor _ in kafkalite.connect(sys.argv[1]).topic('orders').read(until=None): print('read')"
    )

    # An interrupted wake-up leaves the log disarmed for a second, so later appends would not try again.
    monkeypatch.setattr(SharedPage, "disarm", lambda *_: True)

    with procs.python(follow, store.location) as reader:
        reader.wait_for("read")
        until(lambda: any(engine_of(store).place.run.glob("*.wake")))

        assert interrupt_everywhere(partial(appending, store), make_error) == []


NEIGHBOR = """
import sys, kafkalite
from kafkalite.system import disk

if sys.argv[1] == "add a table":
    disk.binary_interface = lambda: "another C library"
for line in sys.stdin:
    if line.strip() == "close":
        store.close()
    else:
        store = kafkalite.connect(line.strip())
        store.topic("orders").append(b"from the neighbor")
    print("done")
"""


@pytest.mark.full
@pytest.mark.parametrize(
    ("step", "make_error"),
    [
        ("create", TimeoutError),
        ("connect", TimeoutError),
        ("join", KeyboardInterrupt),
        ("add a table", TimeoutError),
        ("close", TimeoutError),
        ("leave", KeyboardInterrupt),
    ],
)
def test_a_store_is_usable_after_an_interrupt_at_any_place_of_opening_and_closing(
    path: Path, step: str, make_error: Any
) -> None:
    disk.raise_open_file_limit()  # An interrupt right after `open` loses the descriptor.
    numbers = itertools.count()
    is_shared = step in ("join", "add a table", "leave")
    is_closing = step in ("close", "leave")

    def tell_neighbor(line: object) -> None:
        neighbor.say(str(line))
        neighbor.wait_for("done")

    @contextmanager
    def prepare() -> Iterator[Call]:
        target = path.parent / str(next(numbers)) / path.name
        target.parent.mkdir()
        stores = []

        def connect() -> None:
            stores.append(kafkalite.connect(target))

        if is_shared:
            tell_neighbor(target)
        if is_closing or step == "connect":
            connect()
            stores[0].topic("orders").append(b"tea")
        if step == "connect":
            stores[0].close()
        yield stores[0].close if is_closing else connect

        # The exception still exists here, with all that its traceback refers to.
        if is_shared:
            tell_neighbor("close")
        tell_neighbor(target)
        connect()
        stores[-1].topic("orders").append(b"afterward")

        tell_neighbor("close")
        for store in stores:
            store.close()
        disk.remove_files(target.parent)

    with procs.python(NEIGHBOR, step) as neighbor:
        assert interrupt_everywhere(prepare, make_error) == []


@pytest.mark.full
@pytest.mark.needs("fork")
def test_a_forked_child_reopens_a_store_after_an_interrupt_at_any_place(path: Path) -> None:
    @contextmanager
    def prepare() -> Iterator[Call]:
        yield engine.check_open
        orders.append(b"afterward")
        engine.after_fork_in_child()  # The next call has to reopen the store again.

    with kafkalite.connect(path) as store:
        engine = engine_of(store)
        orders = store.topic("orders")

        assert forked(lambda: str(interrupt_everywhere(prepare))) == "[]"
        orders.append(b"in the parent")


def test_a_timeout_passes_the_attempt_to_take_a_lock(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """On some platforms the attempt is Python code."""
    lock_call = disk.lock_call

    def lock_call_in_python(*arguments: Any, **options: Any) -> Call:
        return partial(eval, "take()", {"__name__": locks.__name__, "take": lock_call(*arguments, **options)})

    monkeypatch.setattr(disk, "lock_call", lock_call_in_python)
    with kafkalite.connect(path) as store:
        assert interrupt_everywhere(partial(appending, store)) == []


def plain_handler(_number: int, _frame: object) -> None:
    raise TimeoutError("the job took too long")


def handler_without_its_frame(_number: int, frame: Any) -> None:
    frame = frame.f_back
    raise TimeoutError("the job took too long")


class HandlerWithErrno:
    def __call__(self, _number: int, frame: Any) -> None:
        frame = frame.f_back
        raise TimeoutError(errno.ETIMEDOUT, "the job took too long")


@contextmanager
def alarm_after(seconds: float, handler: Any = plain_handler) -> Iterator[None]:
    procs.need_signals()
    if sys.platform != "win32":
        previous_handler = signal.signal(signal.SIGALRM, handler)
        previous_timer = signal.setitimer(signal.ITIMER_REAL, 0)
        try:
            signal.setitimer(signal.ITIMER_REAL, seconds)
            yield
        finally:
            signal.setitimer(signal.ITIMER_REAL, *previous_timer)
            signal.signal(signal.SIGALRM, previous_handler)


@pytest.mark.store("file")
@pytest.mark.parametrize("handler", [plain_handler, handler_without_its_frame])
def test_an_alarm_is_not_reported_as_a_failed_disk(store: kafkalite.Store, seed: int, handler: Any) -> None:
    orders = store.topic("orders")
    orders.append(b"outside the job")
    delays = random.Random(seed)
    raised: list[BaseException | None] = []

    with pytest.MonkeyPatch.context() as patch:
        # Python itself drops an exception in a finalizer, or in a callback of the garbage collector.
        patch.setattr(sys, "unraisablehook", lambda details: raised.append(details.exc_value))
        for number in range(200):
            try:
                with alarm_after(delays.uniform(0.0002, 0.002), handler):
                    for _ in range(10_000):
                        orders.append(b"inside the job")
            except TimeoutError as error:
                raised.append(error)

            assert list(map(str, raised[number:])) == ["the job took too long"]


@pytest.mark.parametrize("handler", [HandlerWithErrno(), HandlerWithErrno().__call__, partial(HandlerWithErrno())])
def test_a_handler_that_sets_errno_and_discards_its_frame_is_recognized(handler: Any) -> None:
    with alarm_after(3600, handler), pytest.raises(TimeoutError), disk.translated("cannot flush"):
        signal.raise_signal(signal.Signals["SIGALRM"])


def test_an_alarm_is_not_taken_for_the_timeout_of_a_socket() -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent_broker:
        _, port = silent_broker.getsockname()
        connection = ClusterConnection(f"127.0.0.1:{port}", resolved("cluster", {}, None))

        with pytest.raises(TimeoutError, match=r"^the job took"), alarm_after(0.3):
            connection.versions()
