"""The routes, through starlette's test client. `test_page.py` drives the page itself."""

import asyncio
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from starlette.testclient import TestClient

import kafkalite
from kafkalite.console.app import app
from kafkalite.console.live import Live
from tests.conftest import OpenStore

TOKEN = "secret"
HOSTILE = "<img src=x onerror=alert(1)>\ud800"


@pytest.fixture
def shop(open_store: OpenStore, tmp_path: Path) -> kafkalite.Store:
    store = open_store(tmp_path / "shop.klite")
    orders = store.topic("orders", value=kafkalite.JSON)
    orders.append({"item": "tea", "amount": 3}, key=b"alice", headers=[("source", b"shop")])
    orders.append({"item": HOSTILE.encode("ascii", "ignore").decode()})
    return store


def client_of(store: kafkalite.Store, *, write: bool = False) -> TestClient:
    """A browser that has not seen the console yet."""
    return TestClient(app(store, str(store.path), TOKEN, write=write), base_url="http://127.0.0.1:8080")


@pytest.fixture
def client(shop: kafkalite.Store) -> Iterator[TestClient]:
    """A browser that has opened the page with its token."""
    with client_of(shop) as client:
        assert client.get("/", params={"token": TOKEN}).status_code == 200
        yield client


def test_only_the_token_opens_the_page(shop: kafkalite.Store) -> None:
    client = client_of(shop)
    assert [client.get(path).status_code for path in ("/", "/?token=wrong", "/api/store?token=secret")] == [403] * 3
    assert client.get("/?token=secret").status_code == 200
    assert client.get("/api/store").json()["topics"] == ["orders"]


def test_other_names_and_other_pages_are_refused(client: TestClient) -> None:
    assert client.get("/api/store", headers={"host": "evil.example:8080"}).status_code == 400
    for site, status in ("cross-site", 403), ("same-site", 403), ("none", 403), ("same-origin", 200):
        assert client.get("/api/store", headers={"sec-fetch-site": site}).status_code == status


def test_every_answer_forbids_scripts_of_others(client: TestClient) -> None:
    for path in "/", "/api/store", "/static/main.js", "/nothing":
        policy = client.get(path).headers["content-security-policy"]
        assert "default-src 'none'; script-src 'self';" in policy
        assert "unsafe" not in policy


def test_messages_are_found_and_opened(client: TestClient) -> None:
    found = client.get("/api/messages", params={"topic": "orders", "from": "newest"}).json()
    assert [(one["offset"], one["value"]["type"]) for one in found["records"]] == [(1, "json"), (0, "json")]
    place = "topic=orders&partition=0&offset=0"
    record = client.get(f"/api/record?{place}").json()
    assert json.loads(record["value"]["text"]) == {"item": "tea", "amount": 3}
    assert record["headers"][0][0] == "source"
    saved = client.get(f"/api/value?{place}")
    assert saved.content == b'{"item":"tea","amount":3}'
    assert saved.headers["content-disposition"].startswith("attachment")


@pytest.mark.parametrize(
    ("query", "said"),
    [
        ("topic=nothing", "nothing"),
        ("from=oldest", "topic"),
        ("topic=orders&partition=9", "no partition 9"),
        ("topic=orders&from=yesterday", "yesterday"),
        ("topic=orders&cursor=[", "Expecting"),
        ("topic=orders&cursor=[1]", "cursor"),
    ],
)
def test_a_wrong_question_is_an_error_with_words(client: TestClient, query: str, said: str) -> None:
    answer = client.get(f"/api/messages?{query}")
    assert answer.status_code == 400
    assert said in answer.json()["error"]


def test_nothing_is_written_unless_it_is_allowed(client: TestClient, shop: kafkalite.Store) -> None:
    record = {"topic": "orders", "key": "bob", "value": "{}"}
    assert client.post("/api/append", json=record).status_code == 404
    assert client.post("/api/clean", json={}).status_code == 404
    with client_of(shop, write=True) as writer:
        writer.get("/", params={"token": TOKEN})
        assert writer.post("/api/append", json=record).json() == {"partition": 0, "offset": 2}
        assert writer.post("/api/clean", json={}).status_code == 200
        assert writer.post("/api/append", content="{").status_code == 400
    assert [record.key for record in shop.topic("orders").tail(1)] == [b"bob"]


def test_the_cleaner_says_what_it_keeps(client: TestClient) -> None:
    (orders,) = client.get("/api/cleaning").json()["topics"]
    assert orders == {"topic": "orders", "cleanup_policy": "delete", "retention_ms": -1, "retention_bytes": -1}


def test_figures_come_with_their_history(shop: kafkalite.Store) -> None:
    async def second_view() -> tuple[dict[str, object], dict[str, object]]:
        live = Live(shop)
        looking = asyncio.create_task(live.run())
        views = live.views()
        first, second = await anext(views), await anext(views)
        looking.cancel()
        return first, second

    first, second = asyncio.run(second_view())
    assert first == {"history": []}
    assert second["topic_count"] == 1
    assert second["journal_bytes"]


def test_a_server_reports_the_same_metrics_as_its_store(shop: kafkalite.Store) -> None:
    with kafkalite.serve(shop, port=0) as server, kafkalite.connect(f"kafka://{server.bootstrap}") as cluster:

        async def view() -> dict[str, Any]:
            live = Live(cluster)
            looking = asyncio.create_task(live.run())
            views = live.views()
            await anext(views)
            found = await anext(views)
            looking.cancel()
            return found

        found = asyncio.run(view())
    (orders,) = found["topics"]
    assert (orders["records"], orders["bytes"]) == (2, sum(one.size_bytes or 0 for one in shop.partition_stats()))
    assert found["journal_bytes"] == shop.stats().journal_bytes
