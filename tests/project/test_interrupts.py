"""No `except` clause mistakes a signal handler's exception for a system call's: see `kafkalite.runtime.interrupts`."""

import ast
import builtins
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "kafkalite"
SYSTEM_ERRORS = {name for name, kind in vars(builtins).items() if isinstance(kind, type) and issubclass(kind, OSError)}
WITHOUT_JOBS = ("formats/", "storage/", "tasks/signature.py")
"""Here, `except Exception` counts too. Elsewhere it surrounds a background task, or a job that an alarm must fail."""
EXEMPT = {
    "cli/": "the process and its handlers are kafkalite's own",
    "console/": "likewise",
    "registry/": "likewise",
    "network/server/": "likewise",
    "network/replication/": "likewise",
    "system/network.py": "likewise",
    "system/reaper.py": "a script that imports only the standard library",
    "formats/protobuf/protoc.py": "a script",
}


def mentions(node: ast.AST, names: set[str]) -> bool:
    return any(isinstance(child, ast.Name) and child.id in names for child in ast.walk(node))


def always_reraises(clause: ast.ExceptHandler) -> bool:
    exits = [node for node in ast.walk(clause) if isinstance(node, ast.Raise | ast.Return | ast.Continue | ast.Break)]
    return exits == [clause.body[-1]] and ast.unparse(exits[0]) == "raise"


def careless_clauses(source: str, names: set[str]) -> Iterator[ast.ExceptHandler | ast.Call]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ExceptHandler) and node.type and mentions(node.type, names):
            if ast.unparse(node.body[0]) != "interrupts.reraise()" and not always_reraises(node):
                yield node
        elif isinstance(node, ast.Call):
            is_plain_suppress = ast.unparse(node.func) in ("suppress", "contextlib.suppress")
            if is_plain_suppress and mentions(node, names):
                yield node


def careless_clauses_of_package() -> Iterator[tuple[str, ast.ExceptHandler | ast.Call]]:
    for path in PACKAGE.rglob("*.py"):
        name = path.relative_to(PACKAGE).as_posix()
        if not name.startswith(tuple(EXEMPT)):
            names = SYSTEM_ERRORS | {"Exception"} if name.startswith(WITHOUT_JOBS) else SYSTEM_ERRORS
            for clause in careless_clauses(path.read_text(encoding="utf-8"), names):
                yield name, clause


@pytest.mark.gate
def test_every_clause_lets_an_interrupt_pass() -> None:
    places = [f"{name}:{clause.lineno}" for name, clause in careless_clauses_of_package()]

    assert places == [], "begin the clause with `interrupts.reraise()`, or use `interrupts.suppress`"


def test_a_careless_clause_is_detected() -> None:
    for source in ("try: f()\nexcept (KeyError, TimeoutError): pass", "with contextlib.suppress(OSError): f()"):
        assert len(list(careless_clauses(source, SYSTEM_ERRORS))) == 1
