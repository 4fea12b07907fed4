"""`send` has no guard against signal handlers. Whatever happens between two of its instructions, it stays correct.

A trace function plays the handler, or the other thread: it acts before one instruction of `send`, and each test tries
every instruction in turn.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from types import FrameType
from typing import Any

import pytest

from kafkalite import Store, Topic
from kafkalite.errors import ClosedError, OffsetConflictError, TransactionStateError
from kafkalite.system import main_thread
from tests.kit.garbage import _no_chance_collection

__all__ = ["_no_chance_collection"]  # a fixture

pytestmark = pytest.mark.store("file", durability="none")

SENDING_MODULES = (
    "kafkalite.api.producer",
    "kafkalite.api.transaction",
    "kafkalite.api.writing.builder",
    "kafkalite.api.writing.buffer",
    "kafkalite.api.writing.transaction_batches",
)


class Interruption:
    """Calls a function before one instruction. Like a signal handler, that is refused inside a guarded call."""

    def __init__(self, position: int) -> None:
        self.has_happened = False
        self._position = position

    def run(self, send: Callable[[], object], action: Callable[[], object], *, even_if_guarded: bool = False) -> None:
        positions = count()

        def trace(frame: FrameType, event: str, argument: object) -> Any:
            if frame.f_globals["__name__"] not in SENDING_MODULES:
                return None
            frame.f_trace_opcodes = True
            is_possible = event == "opcode" and (even_if_guarded or main_thread.main.call is None)
            if is_possible and next(positions) == self._position:
                self.has_happened = True
                action()
            return trace

        # An exception at the first instruction of an `except` clause leaves `sys.exception()` set for good. A generator
        # has a value of its own, so that later tests do not see it.
        def send_in_generator() -> Iterator[object]:
            yield send()

        previous_trace = sys.gettrace()
        sys._getframe().f_trace_opcodes = True  # Python 3.12 reports instructions only if this precedes `settrace`.
        sys.settrace(trace)
        try:
            next(send_in_generator())
        finally:
            sys.settrace(previous_trace)


def interruptions() -> Iterator[tuple[bytes, Interruption]]:
    """Yield an interruption for each instruction, with a key of its own."""
    for position in count():
        interruption = Interruption(position)
        yield b"%d" % position, interruption
        if not interruption.has_happened:
            assert position > 20
            return


def values_of(topic: Topic[Any, Any], key: bytes) -> list[bytes]:
    return [record.value for record in topic.read(key=key)]


@pytest.mark.parametrize("action", ["flush", "close"])
def test_a_producer_stores_a_record_once_unless_send_raises(store: Store, action: str) -> None:
    topic = store.topic("t", key_index=True)

    for key, interruption in interruptions():
        sent = [b"first"]
        with store.producer() as producer, suppress(ClosedError):
            producer.send(topic, b"first", key=key)
            interruption.run(partial(producer.send, topic, b"second", key=key), getattr(producer, action))
            sent.append(b"second")

        assert values_of(topic, key) == sent


@pytest.mark.parametrize("expected_key_offset", [None, -1])
def test_a_commit_stores_a_record_once_unless_send_raises(store: Store, expected_key_offset: int | None) -> None:
    topic = store.topic("t", key_index=True)

    for key, interruption in interruptions():
        sent = [b"first"]
        with store.transaction() as tx, suppress(TransactionStateError):
            tx.send(topic, b"first", key=key)
            send = partial(tx.send, topic, b"second", key=key, expected_key_offset=expected_key_offset)
            interruption.run(send, tx.commit)
            sent.append(b"second")

        assert values_of(topic, key) == sent


@pytest.mark.parametrize("action", ["get", "send"])
def test_a_transaction_reads_each_of_its_records_once(store: Store, action: str) -> None:
    topic = store.topic("t", key_index=True)

    for key, interruption in interruptions():
        with store.transaction() as tx:
            tx.send(topic, b"first", key=key)
            handler: Callable[[], object] = partial(tx.get, topic, key)
            if action == "send":
                tx.get(topic, key)
                handler = partial(tx.send, topic, b"from the handler", key=key)
            interruption.run(partial(tx.send, topic, b"second", key=key), handler)
            seen_values = values_of(topic, key)

        assert seen_values == values_of(topic, key)


def test_no_other_record_takes_the_expected_offset(store: Store) -> None:
    topic = store.topic("t", key_index=True)

    for key, interruption in interruptions():
        offset = topic.append(b"first").offset + 1
        with suppress(OffsetConflictError), store.transaction() as tx:
            send = partial(tx.send, topic, b"second", key=key, expected_end_offset=offset)
            interruption.run(send, partial(tx.send, topic, b"from the handler"))

        assert [record.offset for record in topic.read(key=key)] in ([], [offset])


def press_ctrl_c() -> None:
    raise KeyboardInterrupt


@pytest.mark.parametrize("condition", ["expected_end_offset", "expected_key_offset"])
def test_ctrl_c_leaves_no_record_without_its_condition(store: Store, condition: str) -> None:
    topic = store.topic("t", key_index=True)
    wrong_offset: dict[str, Any] = {condition: 1_000_000}

    for key, interruption in interruptions():
        with suppress(OffsetConflictError), store.transaction() as tx, suppress(KeyboardInterrupt):
            send = partial(tx.send, topic, b"", key=key, **wrong_offset)
            interruption.run(send, press_ctrl_c, even_if_guarded=True)

        assert values_of(topic, key) == []
    assert sys.exception() is None
