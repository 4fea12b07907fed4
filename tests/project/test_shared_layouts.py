"""Two releases may have a store open together if they have the same `index.SCHEMA`. So it must change with any layout.

The test describes what running processes share: the index, the shared page, the member files, the locks and the
wake-ups. It sees constants and fields. A change of meaning that leaves them as they are still needs a new number.
"""

import ast
import os
from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from types import ModuleType

import pytest

from kafkalite.backend.operation import Priority
from kafkalite.local.share_groups import membership, state
from kafkalite.storage import delayed, internal_logs
from kafkalite.storage.cleaner import key_index_size
from kafkalite.storage.index import (
    index,
    key_index,
    ledger,
    reader_table,
    reader_tables,
    replacements,
    secondary,
    zones,
)
from kafkalite.system import locks, machine, member_file, processes, shared_page, wakeup

LAYOUTS = Path(__file__).with_name("shared_layouts")

MEMORY_MODULES = (shared_page, member_file, locks, wakeup, machine, processes, reader_table, reader_tables, key_index)
"""Modules in which numbers and names describe a layout too."""
ROW_MODULES = (
    index,
    zones,
    ledger,
    secondary,
    replacements,
    internal_logs,
    delayed,
    key_index_size,
    state,
    membership,
)
STORED_TUPLES = (
    index.Positions,
    index.BatchRow,
    index.ProducerState,
    index.Cleaned,
    ledger.LogTotals,
    key_index_size.KeyIndexSize,
    reader_table.Layout,
)


def constants_of(module: ModuleType) -> Iterator[tuple[str, object]]:
    """Yield the constants that a module assigns itself."""
    for statement in ast.parse(Path(str(module.__file__)).read_text(encoding="utf-8")).body:
        if isinstance(statement, (ast.Assign, ast.AnnAssign)):
            for node in ast.walk(statement):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store) and node.id.isupper():
                    yield node.id, getattr(module, node.id)


def describe_layouts() -> list[str]:
    lines = [f"{stored.__name__}: {' '.join(stored._fields)}" for stored in STORED_TUPLES]
    lines += [f"Priority.{priority.name} = {priority.value}" for priority in Priority]

    for module in (*MEMORY_MODULES, *ROW_MODULES):
        _, _, module_name = module.__name__.rpartition(".")
        kinds = (bytes, int, str) if module in MEMORY_MODULES else (bytes,)
        for name, value in constants_of(module):
            if isinstance(value, Struct):
                lines.append(f"{module_name}.{name} = Struct({value.format})")
            elif isinstance(value, kinds) and value != shared_page.EMPTY:
                lines.append(f"{module_name}.{name} = {value!r}")
    return sorted(lines)


def recorded_layouts() -> list[str]:
    return (LAYOUTS / f"{index.SCHEMA}.txt").read_text(encoding="utf-8").splitlines()


def test_no_layout_changes_without_a_new_schema() -> None:
    file = LAYOUTS / f"{index.SCHEMA}.txt"
    if os.environ.get("REWRITE") and not file.exists():
        for outdated_file in LAYOUTS.iterdir():
            outdated_file.unlink()
        file.write_text("\n".join(describe_layouts()) + "\n", encoding="utf-8")

    assert describe_layouts() == recorded_layouts(), (
        "raise index.SCHEMA, and run this test with REWRITE=1; edit the file only if no other process can notice"
    )


@pytest.mark.parametrize(
    ("module", "name", "value"),
    [(shared_page, "_AT_FULL", 0), (member_file, "CELL_WORDS", 4), (index, "BATCH_ROW", Struct(">QQq"))],
)
def test_a_changed_layout_is_noticed(
    monkeypatch: pytest.MonkeyPatch, module: ModuleType, name: str, value: object
) -> None:
    monkeypatch.setattr(module, name, value)

    assert len(set(describe_layouts()) - set(recorded_layouts())) == 1
