"""Parses Google-style docstrings, for the docstring checks and the reference pages."""

import inspect
import re
import textwrap
from typing import Any

HEADING = re.compile(r"^(Args|Attributes|Returns|Yields|Raises):\n((?:(?: {4}.*)?\n)*)", re.MULTILINE)
ENTRY = re.compile(r"^(\*{0,2}[\w.]+): (.*(?:\n {4}.*)*)", re.MULTILINE)
LISTS = ("Args", "Attributes", "Raises")
"""The sections that consist of `name: description` entries."""


def docstring_of(value: Any) -> str:
    """Return an object's own docstring, never an inherited one."""
    return inspect.cleandoc(value.__doc__ or "") + "\n"


def sections(docstring: str) -> dict[str, str]:
    return {title: textwrap.dedent(body) for title, body in HEADING.findall(docstring)}


def entries(section: str) -> dict[str, str]:
    return {name: " ".join(text.split()) for name, text in ENTRY.findall(section)}
