"""A clause has a guard only if it could mistake an alarm's `TimeoutError`: see `kafkalite.runtime.interrupts`."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "kafkalite"
SYSTEM_ERRORS = {"TimeoutError", "OSError"}
"""Their subclasses, such as `KafkaTimeoutError`, do not catch an alarm. ruff forbids aliases like `socket.timeout`."""
CATCHING_ALARMS = {kind.__name__ for kind in TimeoutError.__mro__}
WITHOUT_JOBS = ("formats/", "storage/", "tasks/signature.py", "tasks/state.py")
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


def is_guarded(clause: ast.ExceptHandler) -> bool:
    return ast.unparse(clause.body[0]) == "interrupts.reraise()"


def catches_alarms(clause: ast.ExceptHandler) -> bool:
    return clause.type is None or mentions(clause.type, CATCHING_ALARMS)


def mistakes(source: str, names: set[str]) -> Iterator[tuple[int, str]]:
    """Yield the line of each guard that is "needless", or is "missing" where one of `names` is caught."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Try | ast.TryStar):
            yield from mistakes_in_clauses(node.handlers, names)
        elif isinstance(node, ast.Call):
            function = ast.unparse(node.func)
            if function in ("suppress", "contextlib.suppress") and mentions(node, names):
                yield node.lineno, "missing"
            elif function == "interrupts.suppress" and not mentions(node, CATCHING_ALARMS):
                yield node.lineno, "needless"


def mistakes_in_clauses(clauses: list[ast.ExceptHandler], names: set[str]) -> Iterator[tuple[int, str]]:
    catching_clause = next(filter(catches_alarms, clauses), None)
    for clause in clauses:
        if clause is not catching_clause:
            if is_guarded(clause):
                yield clause.lineno, "needless"
        elif clause.type and mentions(clause.type, names) and not is_guarded(clause) and not always_reraises(clause):
            yield clause.lineno, "missing"


def names_that_need_a_guard(module: str) -> set[str]:
    if module.startswith(tuple(EXEMPT)):
        return set()
    if module.startswith(WITHOUT_JOBS):
        return SYSTEM_ERRORS | {"Exception"}
    return SYSTEM_ERRORS


@pytest.mark.gate
def test_no_guard_is_missing_or_needless() -> None:
    places = []
    for path in PACKAGE.rglob("*.py"):
        module = path.relative_to(PACKAGE).as_posix()
        for line, mistake in mistakes(path.read_text(encoding="utf-8"), names_that_need_a_guard(module)):
            places.append(f"{module}:{line}: {mistake}")

    assert places == [], "a guard is `interrupts.reraise()` at the start of a clause, or `interrupts.suppress`"


@pytest.mark.gate
def test_an_interrupt_can_leave_no_lock_held() -> None:
    plain_lock = re.compile(r"threading\.(R?Lock|Condition)\b|from threading import .*(Lock|Condition)")
    modules = [path.relative_to(PACKAGE).as_posix() for path in PACKAGE.rglob("*.py")]

    with_plain_locks = [
        module
        for module in modules
        if not module.startswith(tuple(EXEMPT)) and plain_lock.search((PACKAGE / module).read_text(encoding="utf-8"))
    ]

    assert with_plain_locks == ["runtime/mutex.py"], "use the locks of `kafkalite.runtime.mutex`"


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("try: f()\nexcept (KeyError, TimeoutError): pass", [(2, "missing")]),
        ("with contextlib.suppress(OSError): f()", [(1, "missing")]),
        ("try: f()\nexcept FileNotFoundError: interrupts.reraise()", [(2, "needless")]),
        ("try: f()\nexcept OSError: raise\nexcept Exception: interrupts.reraise()", [(3, "needless")]),
        ("with interrupts.suppress(KafkaTimeoutError): f()", [(1, "needless")]),
        ("try: f()\nexcept FileNotFoundError: pass\nexcept OSError: interrupts.reraise()", []),
    ],
)
def test_a_mistake_is_detected(source: str, expected: list[tuple[int, str]]) -> None:
    assert list(mistakes(source, SYSTEM_ERRORS)) == expected
