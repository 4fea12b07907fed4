"""The console's queries: their output, their limits, and how they terminate."""

import asyncio
import json
import signal
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.console import query
from tests.conftest import OpenStore

pytest.importorskip("duckdb", reason="queries need the sql extra")


async def lines_of(store: kafkalite.Store, text: str, most: int = 10_000, *, write: bool = False) -> list[Any]:
    """The first lines that a query prints."""
    messages = []
    queries = query.Queries(str(store.path), write=write)
    lines = queries.run(text, is_confirmed=write)
    async for line in lines:
        messages.append(json.loads(line))
        if len(messages) == most:
            break
    await lines.aclose()
    return messages


def test_queries_give_columns_rows_and_their_end(open_store: OpenStore, tmp_path: Path) -> None:
    """Several queries at once, as each takes a process."""
    store = open_store(tmp_path / "shop.klite")
    store.topic("orders", value=kafkalite.JSON).append_many([{"n": n} for n in range(1001)])

    async def run() -> tuple[list[Any], ...]:
        return await asyncio.gather(
            lines_of(
                store,
                "SELECT n, NULL AS nothing, 9007199254740993 AS large, 'NaN'::DOUBLE, "
                "MAP {DATE '2026-01-01': [n]} FROM orders WHERE n = 7",
            ),
            lines_of(store, "SELECT n FROM orders"),
            lines_of(store, "SELECT nothing FROM orders"),
            lines_of(store, "SELECT n FROM orders EMIT CHANGES", most=4),
            lines_of(store, "INSERT INTO copy SELECT * FROM orders EMIT CHANGES"),
        )

    complete, cut, wrong, endless, refused = asyncio.run(run())
    assert complete[1:] == [
        {"kinds": ["number", None, "number", "number", "label"]},
        [7, None, "9007199254740993", "nan", '{"2026-01-01": [7]}'],
        {"is_truncated": False, "warnings": []},
    ]
    assert sum(isinstance(line, list) for line in cut) == 1000
    assert cut[-1]["is_truncated"] is True
    assert "nothing" in wrong[0]["error"]
    assert endless == [{"is_endless": True, "columns": ["n"]}, {"kinds": ["number"]}, [0], [1]]
    assert "read-only" in refused[0]["error"]
    assert store.topics() == ["orders"]
    asyncio.run(lines_of(store, "INSERT INTO copy SELECT * FROM orders EMIT CHANGES", most=2, write=True))
    assert "copy" in store.topics()


def test_create_and_drop_need_write(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "shop.klite")
    store.topic("orders", value=kafkalite.JSON).append({"n": 1})
    store.sql("CREATE STREAM kept AS SELECT * FROM orders EMIT CHANGES")
    for text in "CREATE STREAM copy AS SELECT * FROM orders EMIT CHANGES", "DROP STREAM kept":
        assert asyncio.run(lines_of(store, text)) == [{"error": query.READ_ONLY}]

    async def unconfirmed() -> list[Any]:
        return [json.loads(line) async for line in query.Queries(str(store.path), write=True).run("DROP STREAM kept")]

    async def confirmed_without_write() -> list[Any]:
        lines = query.Queries(str(store.path), write=False).run("DROP STREAM kept", is_confirmed=True)
        return [json.loads(line) async for line in lines]

    assert asyncio.run(unconfirmed()) == [{"needs_confirmation": True}]
    assert asyncio.run(confirmed_without_write()) == [{"error": query.READ_ONLY}]
    assert len(list(store.sql("SHOW QUERIES"))) == 1


def test_a_long_query_times_out(open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(query, "TIMEOUT_SECONDS", 1.5)
    store = open_store(tmp_path / "shop.klite")
    store.topic("orders").append(b"tea")
    endless = "SELECT sum(a.range * b.range) FROM range(10000000) a, range(10000000) b"
    assert "timed out after" in asyncio.run(lines_of(store, endless))[-1]["error"]


def test_a_store_that_is_gone_is_an_error(tmp_path: Path) -> None:
    async def run() -> list[str]:
        queries = query.Queries(str(tmp_path / "nothing.klite"), write=False)
        return [line async for line in queries.run("SELECT 1")]  # to its end, and so to that of its process

    (line,) = asyncio.run(run())
    assert "nothing.klite" in json.loads(line)["error"]


def test_a_process_waits_for_the_next_query(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "shop.klite")
    store.topic("orders", value=kafkalite.JSON).append({"n": 1})

    async def run() -> list[list[str]]:
        queries = query.Queries(str(store.path), write=False)
        outputs = []
        for is_ended in False, True:
            queries.prepare()
            queries.prepare()
            assert queries._next is not None
            waiting = await queries._next
            if is_ended:  # by the system, for its memory
                waiting.kill()
                await waiting.wait()
            outputs.append([line async for line in queries.run("SELECT n FROM orders")])
            assert waiting.returncode == (-signal.SIGKILL if is_ended else 0)
        queries.prepare()
        waiting = await queries._next
        await queries.close()
        assert waiting.returncode is not None
        return outputs

    first, other = asyncio.run(run())
    assert first == other
    assert first[2] == "[1]"
    assert len(first) == 4


def test_closing_ends_the_process_of_a_query_that_is_still_running(open_store: OpenStore, tmp_path: Path) -> None:
    """A canceled request cannot wait for its process, which would then outlive the event loop."""
    store = open_store(tmp_path / "shop.klite")
    store.topic("orders", value=kafkalite.JSON).append({"n": 1})

    async def run() -> None:
        queries = query.Queries(str(store.path), write=False)
        queries.prepare()
        assert queries._next is not None
        child = await queries._next
        lines = queries.run("SELECT n FROM orders EMIT CHANGES")
        await anext(lines)
        await queries.close()
        assert child.returncode is not None

    asyncio.run(run())


def test_a_malformed_record_is_an_error(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_store(tmp_path / "shop.klite")
    store.topic("orders").append_many([b'{"n": 1}', b'{"n": 2'])

    lines = asyncio.run(lines_of(store, "SELECT sum(n) FROM orders"))

    assert "partition 0, offset 1" in lines[-1]["error"]
