"""The transactions that enclose the running code.

There is at most one for each store. A lookup reads through it, and a write that would bypass it is refused. Such a
write cannot join the transaction instead, because it promises an offset and a stored record when it returns. Also, a
context variable reaches code that only seems to be inside the block, such as the caller of a suspended generator. A
wrong refusal is loud, whereas a wrong join would lose records.

Nothing is reset by a token, because a block may end in another context than it began in, as FastAPI's dependencies do.
Instead, all copies of a context share one `Scope` object, which counts until it has ended. That also frees a task or a
thread that outlives the block.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, Protocol

from kafkalite.errors import TransactionStateError
from kafkalite.system import lifecycle

AFTER_THE_TRANSACTION: Final = "call it after the transaction"
"""The advice for a write that a transaction has no method for."""

_scopes: Final = ContextVar[tuple["Scope", ...]]("kafkalite.enclosing", default=())

may_be_enclosed: Final[Callable[[], object]] = _scopes.get
"""Returns a false value if no transaction encloses the caller. It runs no Python code, so hot paths call it first."""

on_next_entry: Final[dict[int, Callable[[], None]]] = {}
"""Functions to call once, when any context next enters a scope, by the ids of their owners.

A consumer group delivers records without running Python code. This tells it when it has to start checking them.
"""


class Backend(Protocol):
    """What identifies the store of a `kafkalite.backend.protocols.Backend`."""

    @property
    def location(self) -> str: ...
    @property
    def identity(self) -> object: ...
    @property
    def is_remote(self) -> bool: ...
    @property
    def admin(self) -> Any: ...


class Scope:
    """The code that one transaction encloses: the contexts that have entered this object, and their copies.

    `append_many` is atomic too. The scope of its iterables has no transaction, and restricts only groups.
    """

    __slots__ = ("_forks", "async_transaction", "backend", "transaction")

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.transaction: Any = None
        """The blocking `Transaction`. None until it begins, and once the scope has ended."""
        self.async_transaction: Any = None
        """The `aio.Transaction` that wraps it, if there is one."""
        self._forks: int | None = None
        """Identifies the process in which the scope has begun. None before that, and once it has ended."""

    def begin(self, transaction: object) -> None:
        """Become active. The scope still encloses no code until a context enters it."""
        self.transaction = transaction
        self._forks = lifecycle.forks

    def is_active(self) -> bool:
        """Return whether the scope has begun and not ended. A forked child is outside its parent's scopes."""
        return self._forks == lifecycle.forks

    def enter(self) -> None:
        """Enclose the current context."""
        _scopes.set((*_active_scopes(), self))

        while on_next_entry:
            with suppress(KeyError):  # Another thread may have taken the last function.
                _, notify = on_next_entry.popitem()
                notify()

    def end(self) -> None:
        """Enclose nothing from now on, in any context. Repeating this is harmless."""
        self._forks = None
        self.transaction = None
        self.async_transaction = None
        if _scopes.get():
            _scopes.set(_active_scopes())


@contextmanager
def reading_iterables(backend: Backend) -> Iterator[None]:
    """Refuse the progress of all groups in a block whose items are stored together afterward, or not at all."""
    scope = Scope(backend)
    try:
        scope.begin(None)
        scope.enter()
        yield
    finally:
        scope.end()


def _active_scopes() -> tuple[Scope, ...]:
    return tuple(filter(Scope.is_active, _scopes.get()))


def scope_of(backend: Backend) -> Scope | None:
    """Return the scope of the transaction on this store that encloses the caller, if there is one."""
    for scope in _scopes.get():
        if scope.transaction is not None and scope.is_active() and is_same_store(scope.backend, backend):
            return scope
    return None


def is_same_store(first: Backend, second: Backend) -> bool:
    """Return whether these are connections to one file, or to one cluster. This makes no request."""
    if first.identity is second.identity:
        return True
    # Files are not compared by their cluster ids, because a backup has the same id as its store.
    return first.is_remote and second.is_remote and first.admin.cluster_id() == second.admin.cluster_id()


@contextmanager
def suspended(backend: Backend | None = None) -> Iterator[None]:
    """Run a block outside the enclosing transaction of one store, or outside those of all stores."""
    suspended_scopes = []
    other_scopes = []
    for scope in _active_scopes():
        if backend is None or is_same_store(scope.backend, backend):
            suspended_scopes.append(scope)
        else:
            other_scopes.append(scope)

    try:
        _scopes.set(tuple(other_scopes))
        yield
    finally:
        for scope in suspended_scopes:
            if scope.is_active():
                scope.enter()


def refuse_write(backend: Backend, call: str, advice: str = AFTER_THE_TRANSACTION) -> None:
    """Raise `TransactionStateError` if a transaction of this store encloses the caller."""
    if scope_of(backend) is not None:
        raise TransactionStateError(
            f"{call} would not be part of the open transaction on {backend.location}, and would remain if that is "
            f"aborted: {advice}. To bypass the transaction on purpose, as for a log, use `with store.autocommit():`"
        )


def refuse_progress_in_iterable(group_id: str) -> None:
    """Raise `TransactionStateError` if `append_many` is reading the calling iterable."""
    for scope in _scopes.get():
        if scope.transaction is None and scope.is_active():
            raise TransactionStateError(
                f"group {group_id!r} cannot confirm records inside the iterable of append_many(), which stores nothing "
                "before its end, so a failure would lose them: use producer.send_many(), or call append_many() for "
                "each batch of group.poll()"
            )


def refuse_delivery(backend: Backend, group_id: str) -> None:
    """Like `refuse_write`, for a request to a group that confirms its records by itself."""
    refuse_progress_in_iterable(group_id)
    if scope_of(backend) is not None:
        raise TransactionStateError(
            f"group {group_id!r} confirms its records by itself, so it delivers none inside a transaction, whose abort "
            "would lose them. Either put the transaction inside the loop: `for record in group: with "
            "store.transaction() as tx: …`, or let it commit the offsets of a consumer group that has "
            "enable_auto_commit=False: `with store.transaction(group) as tx: for record in group.poll(): …`"
        )
