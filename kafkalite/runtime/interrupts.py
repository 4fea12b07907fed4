"""Tells an *interrupt*, the exception of a signal handler, from a failure of the code that the handler interrupted.

Python runs a handler between any two instructions, and most often right after a system call. The usual way to limit a
job's time is a handler that raises `TimeoutError`, which is an `OSError`. So a clause that can catch it begins with
`reraise`, and `suppress` replaces that of `contextlib`. An interrupt then takes the same path as Ctrl-C. A narrower
clause, like `except FileNotFoundError`, has no such guard: the manual's promise covers no other exception.
tests/project/test_interrupts.py enforces both rules.

A missing `errno` alone cannot decide: a socket's timeout has none either, and a handler may set one. So the traceback
is searched for the handler's frame.
"""

import sys
from functools import partial
from types import CodeType, FrameType, TracebackType
from typing import Any, Final

from kafkalite.errors import KafkaliteError

_CO_VARARGS: Final = 0x04
"""`inspect.CO_VARARGS`, the flag of a function that has `*args`. That module is slow to import."""
_SYSTEM_CALLERS: Final = ("kafkalite.system.", "kafkalite.storage.")
"""The packages that expect an `OSError` only from the system, which always sets `errno`."""


def reraise() -> None:
    """In an `except` clause: raise the caught exception again if it is an interrupt."""
    if is_interrupt(sys.exception()):
        raise  # noqa: PLE0704  (the caller is handling it)


class suppress:  # noqa: N801  (used like a function)
    """Like `contextlib.suppress`, but never suppress an interrupt."""

    __slots__ = ("_kinds",)

    def __init__(self, *kinds: type[BaseException]) -> None:
        self._kinds = kinds

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return error is not None and isinstance(error, self._kinds) and not is_interrupt(error)


def is_interrupt(error: BaseException | None) -> bool:
    """Return whether a caught exception comes from a signal handler."""
    if error is None or error.__traceback__ is None:
        return False

    modules = []
    traceback: TracebackType | None = error.__traceback__
    while traceback is not None:
        module = str(traceback.tb_frame.f_globals.get("__name__"))
        if not module.startswith("kafkalite.") and is_handler(traceback.tb_frame):
            return True
        # A handler may have reassigned its parameters. This test is slow, so it is kept to the doubtful cases.
        if isinstance(error, OSError) and _is_application(module) and _is_installed_handler(traceback.tb_frame.f_code):
            return True
        modules.append(module)
        traceback = traceback.tb_next

    # A handler that is compiled, or that has both dropped its parameters and uninstalled itself, is not found above.
    if not isinstance(error, OSError) or error.errno is not None or isinstance(error, KafkaliteError):
        return False
    catching_module = modules[0]
    is_raised_by_application = _is_application(modules[-1])
    expects_errno = catching_module.startswith(_SYSTEM_CALLERS)
    return is_raised_by_application and expects_errno


def _is_application(module: str) -> bool:
    package, _, _ = module.partition(".")
    return package != "kafkalite" and package not in sys.stdlib_module_names


def is_handler(frame: FrameType) -> bool:
    """Return whether a signal started this frame. Python passes a handler the frame that it interrupts."""
    if frame.f_back is None:  # A finished generator has no caller.
        return False

    code = frame.f_code
    variables = frame.f_locals

    # The names of a function's variables begin with its named parameters, followed by that of its `*args`.
    has_varargs = bool(code.co_flags & _CO_VARARGS)
    parameter_count = code.co_argcount + code.co_kwonlyargcount
    if has_varargs:
        parameter_count += 1
    parameters = code.co_varnames[:parameter_count]

    arguments: list[Any] = [variables.get(name) for name in parameters]
    if has_varargs and type(arguments[-1]) is tuple:
        varargs = arguments.pop()
        arguments += varargs
    if any(argument is frame.f_back for argument in arguments):
        return True

    # A handler that has executed `del signum, frame` can be recognized only by its code.
    has_deleted_parameter = any(name not in variables for name in parameters)
    return has_deleted_parameter and _is_installed_handler(code)


def _is_installed_handler(code: CodeType) -> bool:
    """Return whether this is the code of the current handler of any signal."""
    import signal  # noqa: PLC0415  (slow to import, and already imported if there is a handler)

    handlers = map(signal.getsignal, signal.valid_signals())
    return any(_code_of(handler) is code for handler in handlers if callable(handler))


def _code_of(handler: Any) -> CodeType | None:
    """Return the code of a function, a method, a `partial` or a callable object; None if it is compiled."""
    while isinstance(handler, partial):
        handler = handler.func
    function = handler if hasattr(handler, "__code__") else handler.__call__
    return getattr(function, "__code__", None)
