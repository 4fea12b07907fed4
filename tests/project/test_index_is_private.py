"""Outside `storage`, the index is only a `Snapshot` that `Engine.read` or `Engine.decide` passes to a function."""

import ast
from collections.abc import Iterator
from pathlib import Path

import pytest

PACKAGE = Path(__file__).parents[2] / "kafkalite"

VALUES = {"OFFSET_MAX", "BatchRow", "RowFields", "Positions", "ProducerState"}
"""What a snapshot returns, and therefore all that others may import from `storage.index.index`."""
ENGINE_INTERNALS = {"index", "reading", "snapshot", "read_index", "write_index"}


def uses_of_the_index(source: str) -> Iterator[str]:
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Import(names=names) if any(alias.name == "kafkalite.storage.index.index" for alias in names):
                yield ast.unparse(node)
            case ast.ImportFrom(module="kafkalite.storage" | "kafkalite.storage.index", names=names) if any(
                alias.name == "index" for alias in names
            ):
                yield ast.unparse(node)
            case ast.ImportFrom(module="kafkalite.storage.index.index", names=names):
                yield from (alias.name for alias in names if alias.name not in VALUES)
            case ast.Attribute(attr="lmdb_transaction"):
                yield ast.unparse(node)
            case ast.Attribute(value=owner, attr=name) if name in ENGINE_INTERNALS and "engine" in ast.unparse(owner):
                yield ast.unparse(node)
            case ast.arg(arg="snapshot" | "transaction", annotation=ast.Name(id="Any")):
                yield ast.unparse(node)


@pytest.mark.gate
def test_only_storage_uses_the_index() -> None:
    paths = [path for path in PACKAGE.rglob("*.py") if not path.is_relative_to(PACKAGE / "storage")]
    assert paths
    assert [f"{path}: {use}" for path in paths for use in uses_of_the_index(path.read_text())] == []


@pytest.mark.parametrize(
    "source",
    [
        "import kafkalite.storage.index.index",
        "from kafkalite.storage.index import key_index, index",
        "from kafkalite.storage.index.index import BatchRow, read_positions",
        "snapshot.lmdb_transaction.get(key)",
        "self._engine.index.positions()",
        "with engine.reading: pass",
        "engine_of(store).snapshot()",
        "def decide(transaction: Any): pass",
    ],
)
def test_each_way_to_the_index_is_found(source: str) -> None:
    assert len(list(uses_of_the_index(source))) == 1
