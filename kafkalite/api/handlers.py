"""The types of a worker pool's handlers. Only type checkers read these.

`Input` is the first argument: a record, or a batch. The lifespan's value is passed only if it is not `None`, so a
handler that runs with a lifespan may or may not have a parameter for it.

A blocking transactional handler must return `None`. If it could return anything, an `async def` function that expects
the blocking kind of transaction would count as one.
"""

from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Protocol, TypeVar

if TYPE_CHECKING:
    from kafkalite.aio.transaction import Transaction as AsyncTransaction
    from kafkalite.api.transaction import Transaction

Input_contra = TypeVar("Input_contra", contravariant=True)


class _Blocking(Protocol[Input_contra]):
    def __call__(self, records: Input_contra, /, *, tx: "Transaction") -> None: ...


class _BlockingWithState(Protocol[Input_contra]):
    def __call__(self, records: Input_contra, state: Any, /, *, tx: "Transaction") -> None: ...


class _Async(Protocol[Input_contra]):
    def __call__(self, records: Input_contra, /, *, tx: "AsyncTransaction") -> Coroutine[Any, Any, object]: ...


class _AsyncWithState(Protocol[Input_contra]):
    def __call__(
        self, records: Input_contra, state: Any, /, *, tx: "AsyncTransaction"
    ) -> Coroutine[Any, Any, object]: ...


type Handler[Input] = Callable[[Input], object]
type HandlerWithLifespan[Input] = Callable[[Input], object] | Callable[[Input, Any], object]
type TxHandler[Input] = _Blocking[Input] | _Async[Input]
type TxHandlerWithLifespan[Input] = TxHandler[Input] | _BlockingWithState[Input] | _AsyncWithState[Input]
