"""Ties each asyncio class to its blocking twin, whose methods have the kinds (`api.rules`) and the full docstrings.

An asyncio docstring has its summary and what differs. One of two paragraphs in it refers to the blocking docstring, and
is replaced on import, so that `help()` shows everything:

    The rest is as in `kafkalite.Topic.append`.                   its other paragraphs, and its sections
    Its arguments and errors are as in `kafkalite.Topic.append`.  only its sections

A section of the asyncio docstring replaces that of the blocking one, except that `Raises` adds and replaces entries.
"""

import inspect
import re
from collections.abc import Callable
from typing import Any, Final

_ALL: Final = "The rest is as in `kafkalite."
_ONLY_SECTIONS: Final = "Its arguments and errors are as in `kafkalite."
_TITLES: Final = ("Args", "Attributes", "Returns", "Yields", "Raises")


def twin_of[C: type](blocking_class: type) -> Callable[[C], C]:
    """Decorate an asyncio class. Raises `TypeError` if a public method has no blocking twin, and so no kind."""

    def decorate(cls: C) -> C:
        complete_docstring(cls, blocking_class)
        for name, member in vars(cls).items():
            if not name.startswith("_") and (inspect.isfunction(member) or isinstance(member, property)):
                if name not in vars(blocking_class):
                    raise TypeError(f"aio.{cls.__name__}.{name} has no kind: add the method to the blocking class")
                complete_docstring(member, vars(blocking_class)[name])
                if callable(member) and hasattr(member, "has_blocking_parameters"):
                    parameters = list(inspect.signature(vars(blocking_class)[name]).parameters.values())
                    vars(member)["__signature__"] = inspect.signature(member).replace(parameters=parameters)
        return cls

    return decorate


def with_blocking_parameters[F: Callable[..., Any]](method: F) -> F:
    """Mark a method that passes its `**options` to its twin. `help()` then shows the twin's parameters."""
    vars(method)["has_blocking_parameters"] = True
    return method


def complete_docstring(target: Any, blocking: Any) -> None:
    """Replace the reference in a docstring with the text that it stands for."""
    docstring = target.__doc__ or ""
    if _ALL not in docstring and _ONLY_SECTIONS not in docstring:
        return

    own_paragraphs, own_sections = _parse(docstring)
    (_, *blocking_paragraphs), sections = _parse(blocking.__doc__)
    paragraphs = []
    for paragraph in own_paragraphs:
        if paragraph.startswith(_ALL):
            paragraphs += blocking_paragraphs
        elif not paragraph.startswith(_ONLY_SECTIONS):
            paragraphs.append(paragraph)

    errors = _entries(sections.get("Raises", "")) | _entries(own_sections.get("Raises", ""))
    sections |= own_sections | {"Raises": "\n".join(errors.values())}
    paragraphs += [f"{title}:\n{sections[title]}" for title in _TITLES if sections.get(title)]
    target.__doc__ = "\n\n".join(paragraphs) + "\n"


def _parse(docstring: str) -> tuple[list[str], dict[str, str]]:
    """Return the paragraphs of a docstring, and its sections by title."""
    paragraphs = []
    sections = {}
    for paragraph in inspect.cleandoc(docstring).split("\n\n"):
        title, _, body = paragraph.partition(":\n")
        if title in _TITLES:
            sections[title] = body
        else:
            paragraphs.append(paragraph)
    return paragraphs, sections


def _entries(section: str) -> dict[str, str]:
    """Return the lines of each entry of a section, by its name."""
    return {entry.partition(":")[0]: entry for entry in re.split(r"\n(?= {4}\S)", section) if entry}
