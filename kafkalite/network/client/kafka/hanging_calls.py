"""A timeout for the calls of librdkafka that can hang."""

import threading
from collections.abc import Callable
from concurrent.futures import Future


def returns_within(seconds: float, call: Callable[[], object]) -> bool:
    """Make a call in another thread, and return whether it has returned in time. Raises the call's error.

    A call that is late continues in its thread, so its client must not be used again.
    """
    outcome: Future[object] = Future()

    def record_outcome() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:  # noqa: BLE001  (the caller raises it)
            outcome.set_exception(error)

    thread = threading.Thread(target=record_outcome, name="kafkalite-client-call", daemon=True)
    try:
        thread.start()
    except RuntimeError:
        # Python may start no threads while it exits. A call without a timeout is better than none.
        record_outcome()
    else:
        thread.join(seconds)

    if not outcome.done():
        return False
    outcome.result()
    return True
