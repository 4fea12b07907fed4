"""A builder of Python source: lines, names, and the objects that the lines refer to."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any


class SourceBuilder:
    """The body of one function."""

    def __init__(self, **constants: Any) -> None:
        self._lines: list[str] = []
        self._constants = constants
        self._depth = 1
        self._names = 0

    def line(self, text: str) -> None:
        """Append a line of the current block."""
        self._lines.append(" " * self._depth + text)

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        """Append `head`, and indent the lines that are appended inside the `with` statement."""
        self.line(head)
        self._depth += 1
        yield
        self._depth -= 1

    def name(self) -> str:
        """Return a new variable."""
        self._names += 1
        return f"v{self._names}"

    def constant(self, value: Any) -> str:
        """Return a name for an object."""
        name = f"c{len(self._constants)}"
        self._constants[name] = value
        return name

    def function(self, head: str, title: str) -> Callable[..., Any]:
        """Compile the function with this signature. `title` is its file name in tracebacks."""
        source = "\n".join([f"def {head}:", *self._lines])
        exec(compile(source, f"<{title}>", "exec"), self._constants)  # noqa: S102 (made of our own tables)
        function: Callable[..., Any] = self._constants[head.partition("(")[0]]
        return function
