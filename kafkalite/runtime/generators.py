"""The `with` blocks that are open in generators.

A context variable cannot tell which code such a block encloses. A generator runs in the context of whoever resumes it,
and what it sets there remains while it is suspended. So its blocks are kept by its frame, and count while that frame is
on the stack.

A generator that is a `contextlib.contextmanager` opens a block for its caller, so the block belongs to that caller.
"""

import contextlib
import sys
from contextvars import Context, ContextVar, copy_context
from types import FrameType
from typing import Any, Final

_GENERATOR_FLAGS: Final = 0x20 | 0x200
"""`inspect.CO_GENERATOR` and `CO_ASYNC_GENERATOR`. That module is slow to import."""
_ENTRY_METHODS: Final = frozenset(("__enter__", "__aenter__", "enter_context", "enter_async_context"))

open_blocks: Final[dict[FrameType, tuple[Any, ...]]] = {}
"""The open blocks of each generator that has any, outermost first."""

_carried_blocks: Final = ContextVar[tuple[Any, ...]]("kafkalite.generators", default=())
"""The blocks that were running when work was handed to this thread."""


def owner_of(frame: FrameType | None) -> FrameType | None:
    """Return the generator that has the `with` statement, if any, given the frame that has called `__enter__`."""
    while frame is not None:
        code = frame.f_code
        if code.co_name not in _ENTRY_METHODS:
            if not code.co_flags & _GENERATOR_FLAGS:
                return None
            if not _is_context_manager(frame):
                return frame
        frame = frame.f_back
    return None


def _is_context_manager(generator: FrameType) -> bool:
    caller = generator.f_back
    return caller is not None and caller.f_globals is vars(contextlib) and caller.f_code.co_name in _ENTRY_METHODS


def add(generator: FrameType, block: object) -> None:
    """Record that a generator has entered a block."""
    open_blocks[generator] = (*open_blocks.get(generator, ()), block)


def remove(generator: FrameType, block: object) -> None:
    """Record that a block has ended. Repeating this is harmless."""
    other_blocks = tuple(other for other in open_blocks.get(generator, ()) if other is not block)
    if other_blocks:
        open_blocks[generator] = other_blocks
    else:
        open_blocks.pop(generator, None)


def running_blocks() -> tuple[Any, ...]:
    """Return the blocks of the generators that have led to this call, outermost first."""
    if not open_blocks:
        return ()

    blocks: tuple[Any, ...] = ()
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        blocks = open_blocks.get(frame, ()) + blocks
        frame = frame.f_back
    return _carried_blocks.get() + blocks


def copy_context_with_blocks() -> Context:
    """Return a copy of the context for another thread, in which the running blocks count too."""
    context = copy_context()
    if open_blocks:
        context.run(_carried_blocks.set, running_blocks())
    return context
