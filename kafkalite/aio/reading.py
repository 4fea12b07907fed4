"""What an asynchronous read does before it delivers records."""

from collections.abc import Callable, Sequence

from kafkalite.aio.context import Context
from kafkalite.api.writing import write_order
from kafkalite.backend.protocols import Reader
from kafkalite.model import Position


def after_sends(
    context: Context,
    topic_names: Sequence[str],
    start: Position,
    store_sends: Callable[[], None],
    open_reader: Callable[[], Reader],
) -> tuple[Callable[[], Reader], bool]:
    """Return a function that opens a reader after the earlier sends to its topics, and whether it needs a thread."""
    if not write_order.has_sends(context.backend, topic_names):
        return open_reader, False
    if start == "latest":
        # This blocks the loop briefly. A reader that opened later would skip what is sent after this call.
        write_order.try_store_sends(context.backend, topic_names, 0)
        return open_reader, False

    def store_and_open() -> Reader:
        store_sends()
        return open_reader()

    return store_and_open, True
