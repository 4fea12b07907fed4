"""Ctrl-C while the block of a transaction begins or ends must not leave its thread inside that transaction."""

import contextvars
import sys
from contextlib import suppress
from itertools import count
from types import FrameType

from kafkalite import Store, Transaction
from tests.kit.garbage import _no_chance_collection

__all__ = ["_no_chance_collection"]  # a fixture

INTERRUPTED_MODULES = ("kafkalite.api.transaction", "kafkalite.api.enclosing", "kafkalite.system.lifecycle")


def run_block(transaction: Transaction, interrupted_call: int) -> bool:
    """Raise `KeyboardInterrupt` at the start of this call of a function. Return whether there were that many."""
    call_numbers = count()

    def interrupt(frame: FrameType, event: str, argument: object) -> None:
        if event != "call" or frame.f_globals["__name__"] not in INTERRUPTED_MODULES:
            return
        # No context manager in Python can handle an exception that precedes the first line of its `__exit__`.
        if frame.f_code.co_name != "__exit__" and next(call_numbers) == interrupted_call:
            raise KeyboardInterrupt

    with suppress(KeyboardInterrupt):
        try:
            sys.setprofile(interrupt)
            with transaction:
                pass
        finally:
            sys.setprofile(None)
        return False
    return True


def test_a_thread_can_write_after_an_interrupt_at_any_call(store: Store) -> None:
    topic = store.topic("t")
    context = contextvars.Context()
    interrupt_count = 0

    while context.run(run_block, store.transaction(), interrupt_count):
        interrupt_count += 1
        context.run(topic.append, b"after")

    assert interrupt_count > 10
    assert len(list(topic.read())) == interrupt_count
