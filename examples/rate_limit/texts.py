"""Workers that share one rate limit, by reserving the times of their calls in a topic."""

import time
from collections.abc import Iterator

import kafkalite

MAX_SLEEP_SECONDS = 1


def lifespan() -> Iterator[kafkalite.Store]:
    """Open the store once in each worker. The pool passes it to `send`."""
    with kafkalite.connect("texts.klite") as store:
        yield store


def reserve_slot(store: kafkalite.Store, name: str, per_second: float) -> float:
    """Reserve the next free slot of the limit with this name, and return its time."""
    slots = store.topic("slots", key=str, value=kafkalite.JSON, key_index=True, cleanup_policy="compact")
    # With autocommit, this also works in a transactional handler: the slot is taken at once, whatever happens later.
    with store.autocommit(), store.transaction() as tx:
        latest = tx.get(slots, name)
        now = time.time()
        slot_time = now
        if latest is not None:
            slot_time = max(now, latest.value + 1 / per_second)

        if slot_time - now > MAX_SLEEP_SECONDS:
            # Free the worker for other jobs, instead of sleeping for long.
            raise kafkalite.Defer(slot_time - now)
        tx.send(slots, slot_time, key=name)
    return slot_time


def wait_for_slot(store: kafkalite.Store, name: str, per_second: float) -> None:
    """Reserve a slot, and sleep until its time."""
    while True:
        try:
            slot_time = reserve_slot(store, name, per_second)
            break
        except kafkalite.OffsetConflictError:
            continue  # Another worker has taken that slot.
    time.sleep(max(0, slot_time - time.time()))


def send(text: kafkalite.Record[bytes, bytes], store: kafkalite.Store) -> None:  # noqa: ARG001
    """Send one text message, within the limit."""
    wait_for_slot(store, "sms gateway", per_second=40)
    # Call the gateway with `text.value` here.
