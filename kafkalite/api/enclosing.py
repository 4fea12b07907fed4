"""The transactions that enclose the running code.

There is at most one for each store. A lookup reads through it, and a write that would bypass it is refused. Such a
write cannot join the transaction instead, because it promises an offset and a stored record when it returns. Also, a
context variable reaches code that only seems to be inside the block, such as the caller of a suspended generator. A
wrong refusal is loud, whereas a wrong join would lose records.

All copies of a context share one `Scope` object, which counts until it has ended. That frees a task or a thread that
outlives the block. If a block ends in another context than it began in, as a FastAPI dependency with a plain `def`
does, it has not enclosed all of its code, and its transaction is refused (`Scope.has_moved`).

A block that a generator has entered also counts wherever that generator is resumed (`runtime.generators`). If it is
`autocommit`, it counts only there, because the caller's writes would otherwise bypass the caller's transaction.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar, Token
from types import FrameType
from typing import Any, Final

from kafkalite.backend.protocols import Backend
from kafkalite.errors import TransactionStateError
from kafkalite.runtime import generators
from kafkalite.system import forking

AFTER_THE_TRANSACTION: Final = "call it after the transaction"
"""The advice for a write that a transaction has no method for."""
UNCHECKED_READ: Final = "To read without a check, use `with store.autocommit():`"
"""The advice for a read that a transaction cannot check."""

_generator_scopes: Final[set[Scope]] = set()
"""The scopes that are open in generators. Their `autocommit` blocks matter only inside a scope, and so cost nothing."""
_blocks: Final = ContextVar[Any]("kafkalite.enclosing", default=_generator_scopes)
"""A tuple of the context's blocks, outermost first. In place of an empty one, it has `_generator_scopes`."""
_entries: Final = ContextVar[None]("kafkalite.entries")
"""Only its tokens matter: resetting one fails in any other context."""

may_be_enclosed: Final[Callable[[], object]] = _blocks.get
"""Returns a false value if no transaction encloses the caller. It runs no Python code, so hot paths call it first."""

on_next_entry: Final[dict[int, Callable[[], None]]] = {}
"""Functions to call once, when any context next enters a scope, by the ids of their owners.

Groups and readers deliver records without running Python code. This tells them when to start checking them.
"""


class Scope:
    """The code that one transaction encloses: the contexts that have entered this object, and their copies.

    Two kinds of scope have no transaction. That of the iterables of `append_many`, which is atomic too, restricts only
    groups. That of a task has `task_reads`, and restricts nothing.
    """

    __slots__ = ("_entry", "_forks", "async_transaction", "backend", "generator", "task_reads", "transaction", "within")

    def __init__(self, backend: Backend) -> None:
        self.backend = backend
        self.transaction: Any = None
        """The blocking `Transaction`. None until it begins, and once the scope has ended."""
        self.async_transaction: Any = None
        """The `aio.Transaction` that wraps it, if there is one."""
        self.task_reads: Any = None
        """The `own_writes.TaskReads` of a task that takes a context."""
        self.generator: FrameType | None = None
        """The generator that has the `with` statement, if any."""
        self.within: Sequence[Block] = ()
        """The blocks of generators that were running when this one was entered."""
        self._entry: Token[None] | None = None
        self._forks: int | None = None
        """Identifies the process in which the scope has begun. None before that, and once it has ended."""

    def begin(self, transaction: object) -> None:
        """Become active. The scope still encloses no code until a context enters it."""
        self.transaction = transaction
        self._forks = forking.forks

    def is_active(self) -> bool:
        """Return whether the scope has begun and not ended. A forked child is outside its parent's scopes."""
        return self._forks == forking.forks

    def enter(self, caller: FrameType | None = None) -> None:
        """Enclose the current context. `caller` is the frame that has called `__enter__`."""
        self.within = generators.running_blocks()
        if caller is not None:
            self._entry = _entries.set(None)
        if generator := generators.owner_of(caller):
            self.generator = generator
            _generator_scopes.add(self)
            generators.add(generator, self)
        _blocks.set((*_context_blocks(), self))
        _announce_entry()

    def has_moved(self) -> bool:
        """At the end of a `with` block, return whether it has begun in another context. Only the first call tells."""
        entry, self._entry = self._entry, None
        if entry is not None:
            try:
                _entries.reset(entry)
            except ValueError:
                return True
        return False

    def end(self) -> None:
        """Enclose nothing from now on, in any context. Repeating this is harmless."""
        self._forks = None
        self.transaction = None
        self.async_transaction = None
        self.task_reads = None
        if generator := self.generator:
            generators.remove(generator, self)
            _generator_scopes.discard(self)
            self.generator = None
        if _blocks.get():
            _set_context_blocks(_context_blocks())


class Suspension:
    """A block that runs outside the enclosing scopes of one store, or outside those of all stores."""

    __slots__ = ("_generator", "_is_autocommit", "backend", "within")

    def __init__(self, backend: Backend | None, *, is_autocommit: bool) -> None:
        self.backend = backend
        self.within: Sequence[Block] = ()
        self._is_autocommit = is_autocommit
        """Whether this is the program's block. kafkalite's own never stay open in a suspended generator."""
        self._generator: FrameType | None = None

    def __enter__(self) -> None:
        if self._is_autocommit:
            self._generator = generators.owner_of(sys._getframe(1))
        if self._generator is not None:
            generators.add(self._generator, self)
        elif may_be_enclosed():
            self.within = generators.running_blocks()
            _blocks.set((*_context_blocks(), self))

    def __exit__(self, kind: object, error: object, traceback: object) -> None:
        if self._generator is not None:
            generators.remove(self._generator, self)
            self._generator = None
        if may_be_enclosed():
            _set_context_blocks(tuple(block for block in _context_blocks() if block is not self))
            _announce_entry()

    async def __aenter__(self) -> None:
        self.__enter__()

    async def __aexit__(self, kind: object, error: object, traceback: object) -> None:
        self.__exit__(kind, error, traceback)

    def is_active(self) -> bool:
        """Return True: a task that the block has started stays outside the scopes, even after the block's end."""
        return True

    def hides(self, scope: Scope) -> bool:
        """Return whether this suspends an outer scope."""
        return self.backend is None or is_same_store(scope.backend, self.backend)


Block = Scope | Suspension


def suspended() -> Suspension:
    """Run a block of kafkalite's own, or a callback, outside all enclosing transactions."""
    return Suspension(None, is_autocommit=False)


def _announce_entry() -> None:
    while on_next_entry:
        with suppress(KeyError):  # Another thread may have taken the last function.
            _, notify = on_next_entry.popitem()
            notify()


def _context_blocks() -> tuple[Block, ...]:
    blocks = _blocks.get()
    if blocks is _generator_scopes:
        return ()
    return tuple([block for block in blocks if block.is_active()])  # A generator takes three times as long.


def _set_context_blocks(blocks: tuple[Block, ...]) -> None:
    _blocks.set(blocks or _generator_scopes)


def _enclosing_blocks() -> Sequence[Block]:
    """Return the blocks of the context and of the running generators, outermost first."""
    running_blocks = generators.running_blocks()
    if not running_blocks:
        return _context_blocks()

    # A generator's block is inside those of whoever has resumed it, and outside those that its code has entered since.
    blocks = [block for block in _context_blocks() if block not in running_blocks]
    for running_block in running_blocks:
        if running_block.is_active():
            inner_indexes = [index for index, block in enumerate(blocks) if running_block in block.within]
            blocks.insert(min(inner_indexes, default=len(blocks)), running_block)
    return blocks


def _enclosing_scopes() -> list[Scope]:
    """Return the scopes that enclose the caller and are not suspended, outermost first."""
    scopes: list[Scope] = []
    if may_be_enclosed():
        for block in _enclosing_blocks():
            if isinstance(block, Scope):
                scopes.append(block)
            else:
                scopes = [scope for scope in scopes if not block.hides(scope)]
    return scopes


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


def scope_of(backend: Backend, *, or_task: bool = False) -> Scope | None:
    """Return the scope of the transaction on this store that encloses the caller, or optionally that of a task."""
    if not may_be_enclosed():
        return None

    innermost = None
    for scope in _enclosing_scopes():
        is_wanted = scope.transaction is not None or (or_task and scope.task_reads is not None)
        if is_wanted and is_same_store(scope.backend, backend):
            if innermost is not None and innermost.transaction is not None:
                _refuse_suspended_generator(scope)
            innermost = scope
    return innermost


def _refuse_suspended_generator(inner_scope: Scope) -> None:
    """Raise `TransactionStateError` if the caller could belong to either of two transactions."""
    if inner_scope.generator is not None and inner_scope not in generators.running_blocks():
        raise TransactionStateError(
            f"the generator {inner_scope.generator.f_code.co_name}() has a transaction of its own open inside another "
            "one, so it is unclear to which of them this call belongs: end the generator's transaction before it "
            "yields, or use the methods of the transaction that you mean"
        )


def task_reads_of(backend: Backend) -> Any:
    """Return the `TaskReads` of the caller's task on this store, if any, even inside `autocommit`."""
    for block in reversed(_context_blocks()):
        if isinstance(block, Scope) and block.task_reads is not None and is_same_store(block.backend, backend):
            return block.task_reads
    return None


def is_same_store(first: Backend, second: Backend) -> bool:
    """Return whether these are connections to one file, or to one cluster. This makes no request."""
    if first.identity is second.identity:
        return True
    # Files are not compared by their cluster ids, because a backup has the same id as its store.
    return first.is_remote and second.is_remote and first.admin.cluster_id() == second.admin.cluster_id()


def refuse_read(backend: Backend, read: str) -> None:
    """Raise `TransactionStateError` if a transaction of this store encloses a read that no commit can check."""
    if may_be_enclosed() and scope_of(backend) is not None:
        raise TransactionStateError(
            f"the open transaction on {backend.location} cannot check at its commit that {read} is still the same: "
            f"use get(), or read() up to the end. {UNCHECKED_READ}"
        )


def refuse_write(backend: Backend, call: str, advice: str = AFTER_THE_TRANSACTION) -> None:
    """Raise `TransactionStateError` if a transaction of this store encloses the caller."""
    if scope_of(backend) is not None:
        raise TransactionStateError(
            f"{call} would not be part of the open transaction on {backend.location}, and would remain if that is "
            f"aborted: {advice}. To bypass the transaction on purpose, as for a log, use `with store.autocommit():`"
        )


def refuse_progress_in_iterable(group_id: str) -> None:
    """Raise `TransactionStateError` if `append_many` is reading the calling iterable."""
    for scope in _enclosing_scopes():
        if scope.transaction is None and scope.task_reads is None and scope.is_active():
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
