"""Which handlers, modes and groups fit together. A pool refuses the others before it starts a worker."""

import math
from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, nullcontext
from functools import partial, wraps
from typing import TYPE_CHECKING, Any
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite import Record, RecordBatch, Transaction, aio
from kafkalite.errors import ConfigError
from kafkalite.workers import pool
from kafkalite.workers.arguments import check_group, check_signature, checked_handling
from tests.unit.workers.kit import fill, store

if TYPE_CHECKING:
    from decimal import Decimal

__all__ = ["store"]  # fixtures

TRANSACTIONAL = {"transactional": True}
BATCHES = {"max_records": 10}
BY_KEY = {"ordering": "key"}


def lifespan() -> Iterator[str]:
    yield "state"


async def async_lifespan() -> AsyncIterator[None]:
    yield


@asynccontextmanager
async def decorated_async_lifespan() -> AsyncIterator[None]:
    yield


def passing_value(function):
    @wraps(function)
    def wrapper(record):
        function(record.value, "injected")

    return wrapper


def anything(*arguments, **keywords): ...
def nothing(): ...
def plain(record: Record[str, int]): ...
def record_named_tx(tx): ...
def with_state(record, state): ...
def too_many(record, state, other): ...
def with_tx(record, *, tx: Transaction): ...
def positional_tx(record, tx): ...
def optional_tx(record, *, tx=None): ...
def with_both(record, state, *, tx): ...
def wrong_tx(record, *, tx: aio.Transaction): ...
async def async_tx(record, *, tx: aio.Transaction): ...
async def async_wrong_tx(record, *, tx: "Transaction"): ...
def batch(records: RecordBatch[str, int]): ...
def record_list(records: list[Record[str, int]]): ...
def unresolved_batch(records: "kafkalite.RecordBatch[str, Decimal]"): ...
def either(records: "Record[str, Decimal] | kafkalite.RecordBatch"): ...
@passing_value
def decorated(record: list[int], injected): ...


@pytest.mark.parametrize(
    ("handler", "options"),
    [
        (plain, BY_KEY | {"concurrency": 32}),
        (plain, {"lifespan": lifespan}),
        (plain, {"lifespan": nullcontext}),
        (record_named_tx, {}),
        (with_state, {"lifespan": lifespan}),
        (partial(with_state, state=1), {}),
        (with_tx, TRANSACTIONAL | BATCHES),
        (positional_tx, TRANSACTIONAL),
        (optional_tx, {}),
        (with_both, TRANSACTIONAL | {"lifespan": lifespan}),
        (async_tx, TRANSACTIONAL | {"lifespan": async_lifespan}),
        (batch, BATCHES),
        (record_list, BATCHES),
        (either, {}),
        (either, BATCHES),
        (decorated, {}),
        (max, {}),
    ],
)
def test_a_handler_that_fits_is_accepted(handler: Any, options: dict[str, Any]) -> None:
    assert checked_handling(handler, **options).handler is handler


@pytest.mark.parametrize(
    ("handler", "options", "message"),
    [
        (nothing, {}, r"'nothing' .* `\(record\)`"),
        (with_state, {}, "lifespan that yields"),
        (too_many, {"lifespan": lifespan}, r"`\(record, state\)`"),
        (plain, TRANSACTIONAL, r"`\(record, \*, tx\)`"),
        (batch, TRANSACTIONAL | BATCHES, r"`\(records, \*, tx\)`"),
        (with_state, TRANSACTIONAL | {"lifespan": lifespan}, r"`\(record, state, \*, tx\)`"),
        (with_tx, {}, "pass transactional=True"),
        (positional_tx, {"lifespan": lifespan}, "pass transactional=True"),
        (wrong_tx, TRANSACTIONAL, "its `tx` is a `kafkalite.Transaction`"),
        (async_wrong_tx, TRANSACTIONAL, "its `tx` is a `kafkalite.aio.Transaction`"),
        (batch, {}, "run_batches"),
        (partial(record_list), {}, "'record_list' takes `records: list`"),
        (unresolved_batch, {}, "run_batches"),
        (plain, BATCHES, r"take a `kafkalite\.RecordBatch`"),
        (plain, {"lifespan": async_lifespan}, "must be `async def` too"),
        (plain, {"lifespan": partial(decorated_async_lifespan)}, "must be `async def` too"),
        (plain, {"lifespan": AsyncExitStack}, "must be `async def` too"),
        (anything, BY_KEY | TRANSACTIONAL, "ordering='key' .*transactional=True"),
        (anything, BY_KEY | BATCHES, "ordering='key' .*batches"),
        (anything, {"max_wait": 1}, "applies only to batches"),
    ],
)
def test_a_mismatch_is_refused(store: kafkalite.Store, handler: Any, options: dict[str, Any], message: str) -> None:
    group = store.consumer_group("g", fill(store, [b"a"]))

    with pytest.raises(ConfigError, match=message):
        pool.run(group, handler, **options)


@pytest.mark.parametrize(
    ("method", "option", "values"),
    [
        ("run", "transactional", [1, "no", None]),
        ("run", "ordering", ["keys", None]),
        ("run_batches", "transactional", ["no"]),
        ("run_batches", "max_records", [0, True, 1.5, 1_000_001]),
        ("run_batches", "max_wait", [-1, None, True, "1", math.inf, math.nan]),
    ],
)
def test_an_invalid_value_is_refused(store: kafkalite.Store, method: str, option: str, values: list[object]) -> None:
    run = getattr(store.consumer_group("g", fill(store, [b"a"])), method)

    for value in values:
        with pytest.raises(ConfigError, match=f"{option}={value!r} is not valid"):
            run(anything, **{option: value})


def test_the_size_of_batches_defaults_to_max_poll_records(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_pool = Mock()
    monkeypatch.setattr(pool, "run", run_pool)

    store.consumer_group("g", fill(store, [b"a"]), max_poll_records=7).run_batches(batch)

    assert run_pool.call_args.kwargs["max_records"] == 7


@pytest.mark.parametrize(("handler", "fitting", "other"), [(plain, (), ("state",)), (with_state, ("state",), ())])
def test_the_lifespans_value_decides_which_signature_fits(handler: Any, fitting: Any, other: Any) -> None:
    handling = checked_handling(handler, lifespan=lifespan)

    check_signature(handling, fitting)
    with pytest.raises(ConfigError, match="does not accept that"):
        check_signature(handling, other)


@pytest.mark.parametrize("options", [TRANSACTIONAL, BATCHES, BY_KEY])
def test_a_share_group_refuses_the_modes_of_consumer_groups(store: kafkalite.Store, options: dict[str, Any]) -> None:
    queue = store.share_group("g", fill(store, [b"a"]))

    check_group(queue, checked_handling(anything, concurrency=2))
    with pytest.raises(ConfigError, match=r"cannot be used .*share group"):
        check_group(queue, checked_handling(anything, **options))


def test_only_a_transactional_pool_refuses_uncommitted_input(store: kafkalite.Store) -> None:
    group = store.consumer_group("g", fill(store, [b"a"]), isolation_level="read_uncommitted")

    check_group(group, checked_handling(anything))
    with pytest.raises(ConfigError, match="use 'read_committed'"):
        check_group(group, checked_handling(anything, transactional=True))


def test_only_a_transactional_pool_runs_without_automatic_commits(store: kafkalite.Store) -> None:
    group = store.consumer_group("g", fill(store, [b"a"]), enable_auto_commit=False)

    check_group(group, checked_handling(anything, transactional=True))
    with pytest.raises(ConfigError, match="enable_auto_commit=False"):
        check_group(group, checked_handling(anything))
