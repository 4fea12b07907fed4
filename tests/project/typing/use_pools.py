"""The handlers of worker pools, as a type checker must see them. Like `use.py`, this is checked, and never run."""

from collections.abc import Iterator, Sequence

import kafkalite
from kafkalite import Record, RecordBatch, Transaction, aio


def lifespan() -> Iterator[str]:
    yield "state"


def plain(record: Record[str, int]) -> int:
    return record.value


def with_state(record: Record[str, int], state: str) -> None: ...
def with_tx(record: Record[str, int], *, tx: Transaction) -> None: ...
def positional_tx(record: Record[str, int], tx: Transaction) -> None: ...
def with_both(record: Record[str, int], state: str, *, tx: Transaction) -> None: ...
def wrong_tx(record: Record[str, int], *, tx: aio.Transaction) -> None: ...
async def async_plain(record: Record[str, int]) -> None: ...
async def async_tx(record: Record[str, int], *, tx: aio.Transaction) -> None: ...
async def async_both(record: Record[str, int], state: str, *, tx: aio.Transaction) -> None: ...
async def async_wrong_tx(record: Record[str, int], *, tx: Transaction) -> None: ...
def batch(records: RecordBatch[str, int]) -> None: ...
def sequence(records: Sequence[Record[str, int]], state: str) -> None: ...
def batch_tx(records: RecordBatch[str, int], *, tx: Transaction) -> None: ...
async def async_batch(records: RecordBatch[str, int], state: str, *, tx: aio.Transaction) -> None: ...
async def batch_wrong_tx(records: RecordBatch[str, int], *, tx: Transaction) -> None: ...


store = kafkalite.connect(":memory:")
numbers = store.consumer_group("numbers", store.topic("numbers", key=str, value=int))
texts = store.consumer_group("texts", store.topic("texts", key=str, value=str))

numbers.run(plain, ordering="key", concurrency=32, dead_letter=store.topic("failed"))
numbers.run(plain, lifespan=lifespan)
numbers.run(with_state, lifespan=lifespan)
numbers.run(async_plain)
numbers.run(with_tx, transactional=True)
numbers.run(with_tx, transactional=True, lifespan=lifespan)
numbers.run(positional_tx, transactional=True)
numbers.run(with_both, transactional=True, lifespan=lifespan)
numbers.run(async_tx, transactional=True)
numbers.run(async_both, transactional=True, lifespan=lifespan)
numbers.run_batches(batch, max_records=100, max_wait=0.2, until="end")
numbers.run_batches(sequence, lifespan=lifespan)
numbers.run_batches(batch_tx, transactional=True)
numbers.run_batches(async_batch, transactional=True, lifespan=lifespan)

texts.run(plain)  # type: ignore[arg-type]  # error
texts.run(with_tx, transactional=True)  # type: ignore[call-overload]  # error
texts.run_batches(batch)  # type: ignore[arg-type]  # error
numbers.run(batch)  # type: ignore[arg-type]  # error
numbers.run(with_state)  # type: ignore[arg-type]  # error
numbers.run(plain, transactional=True)  # type: ignore[call-overload]  # error
numbers.run(with_tx)  # type: ignore[arg-type]  # error
numbers.run(positional_tx)  # type: ignore[arg-type]  # error
numbers.run(with_both, lifespan=lifespan)  # type: ignore[arg-type]  # error
numbers.run(wrong_tx, transactional=True)  # type: ignore[call-overload]  # error
numbers.run(async_wrong_tx, transactional=True)  # type: ignore[call-overload]  # error
numbers.run(with_tx, transactional=True, ordering="key")  # type: ignore[call-overload]  # error
numbers.run(plain, max_records=5)  # type: ignore[call-overload]  # error
numbers.run_batches(plain)  # type: ignore[arg-type]  # error
numbers.run_batches(batch_tx)  # type: ignore[arg-type]  # error
numbers.run_batches(batch, transactional=True)  # type: ignore[call-overload]  # error
numbers.run_batches(batch_wrong_tx, transactional=True)  # type: ignore[call-overload]  # error
numbers.run_batches(batch, ordering="key")  # type: ignore[call-overload]  # error
