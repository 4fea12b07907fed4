"""kafkalite for asyncio: the same names, to be awaited. No call blocks the event loop.

    from kafkalite import aio

    async def main() -> None:
        async with aio.connect("shop.klite") as store:
            orders = await store.topic("orders", partitions=3)
            await orders.append(b"42", key=b"alice")
            async for record in orders.read():
                print(record.partition, record.offset, record.key, record.value)

Locks and flushes run in a small thread pool, and concurrent appends share a commit. A task that waits for records on a
local store uses no thread. Canceling a task does not withdraw records that it has appended or sent, does not skip any
record that it was reading, and aborts its open transaction. Records and serdes are imported from `kafkalite`, and
errors from `kafkalite.errors`.

Modules:

    connecting      opens a store
    store           `Store`
    context         the state that a store shares with its objects
    twins           ties each class to its blocking twin, and completes its docstrings
    forwarding      turns a blocking method into a coroutine method
    admin           the administrative calls
    topic           `Topic`
    reading         the iterators of `read` and `batches`
    feeds           where an iterator's blocking reader runs
    query_result    the result of an SQL query

    producer        `Producer`
    late_sends      the few sends that a thread has to add to their batches
    serializing     serializes records when their send is called
    task_sends      what a send returns, and how its error reaches the program

    call_queue      runs the calls of a member or a transaction in order
    member_queue    how a member joins, takes records and leaves
    transaction     `Transaction`
    consumer_group  `ConsumerGroup`
    share_group     `ShareGroup`
    framework       the internal interface to transactions

Terms:

    *late send*           A send that cannot join its batch in the event loop, so that a thread repeats it.
    *raw handle*          A handle of a topic that takes raw keys and values, but has the formats of the program's
                          handle.
    *received*            Of a send's error: `await` has raised it, unless that has ended a task whose exception nothing
                          has retrieved.
    *exclusive call*      A member's call that joins, leaves or takes records.
    *shared transaction*  A transaction of a local store without a producer or a group, which can be written together
                          with those of other tasks.

Enclose, unstored send, taken, record token and key follower are terms of `api`. Raw, format, run and seal are from
`formats`, log and confirm from `backend`, chunk from `storage`, and lookup from `local`.
"""

from typing import TYPE_CHECKING

from kafkalite.aio.admin import Admin
from kafkalite.aio.connecting import Connecting, connect
from kafkalite.aio.consumer_group import ConsumerGroup
from kafkalite.aio.producer import Producer
from kafkalite.aio.query_result import QueryResult
from kafkalite.aio.reading import BatchIterator, RecordIterator
from kafkalite.aio.share_group import ShareGroup
from kafkalite.aio.store import Store
from kafkalite.aio.topic import Topic
from kafkalite.aio.transaction import Transaction
from kafkalite.runtime import habits as _habits

__all__ = [
    "Admin",
    "BatchIterator",
    "Connecting",
    "ConsumerGroup",
    "Producer",
    "QueryResult",
    "RecordIterator",
    "ShareGroup",
    "Store",
    "Topic",
    "Transaction",
    "connect",
]

# Type checkers must not see `__getattr__`, or they would accept any name from this module, including typos.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> object:
        # For a name that other libraries have, such as `Consumer`, the error says what to use instead.
        raise _habits.missing_from_package(__name__, name)
