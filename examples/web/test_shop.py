"""The shop's tests: `KAFKALITE_STORE=test.klite pytest examples/web`. They start the web server and a worker."""

import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any
from uuid import UUID, uuid4

import httpx2
import pytest

import kafkalite

from .shop import STORE_URL, Event, Job

PORT = os.environ.get("SHOP_TEST_PORT", "8001")
TIMEOUT_S = 60


@contextmanager
def running(*arguments: str) -> Iterator[None]:
    with subprocess.Popen([sys.executable, "-m", *arguments]) as process:
        try:
            yield
        finally:
            process.terminate()


def is_up(client: httpx2.Client) -> bool:
    try:
        return client.get("/openapi.json").is_success
    except httpx2.ConnectError:
        return False


@pytest.fixture(scope="module")
def client() -> Iterator[httpx2.Client]:
    assert "KAFKALITE_STORE" in os.environ, "set KAFKALITE_STORE to a store that the tests may write to"
    with (
        running("uvicorn", "examples.web.app:app", f"--port={PORT}"),
        running("examples.web.worker"),
        httpx2.Client(base_url=f"http://127.0.0.1:{PORT}", timeout=TIMEOUT_S) as client,
    ):
        wait_until(lambda: is_up(client))
        yield client


@pytest.fixture(scope="module")
def store(client: httpx2.Client) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(STORE_URL) as store:
        yield store


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def place(client: httpx2.Client, **fields: float) -> UUID:
    order_id = uuid4()
    assert client.put(f"/orders/{order_id}", json={"item": "tea", **fields}).status_code == 201
    return order_id


def pay(client: httpx2.Client, order_id: UUID) -> int:
    return client.post(f"/orders/{order_id}/payment", json={"reference": "card 1"}).status_code


def wait_for(client: httpx2.Client, order_id: UUID, event_type: str) -> None:
    wait_until(lambda: client.get(f"/orders/{order_id}").json()["type"] == event_type)


def history(store: kafkalite.Store, order_id: UUID) -> list[str]:
    return [record.value.type for record in store.topic("events", key=UUID, value=Event).read(key=order_id)]


def events_of(response: httpx2.Response) -> Iterator[tuple[str, dict[str, Any]]]:
    fields: dict[str, str] = {}
    for line in response.iter_lines():
        name, _, value = line.partition(": ")
        fields[name] = value
        if not line and "data" in fields:
            yield fields["id"], json.loads(fields.pop("data"))


def test_a_paid_order_is_shipped(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)
    assert pay(client, order_id) == 200
    wait_for(client, order_id, "shipped")
    assert history(store, order_id) == ["placed", "paid", "shipped"]


def test_an_unpaid_order_expires(client: httpx2.Client, store: kafkalite.Store) -> None:
    patient, hurried = place(client), place(client, pay_within_seconds=0.2)
    wait_for(client, hurried, "expired")
    assert pay(client, hurried) == 409
    assert (history(store, patient), history(store, hurried)) == (["placed"], ["placed", "expired"])


def test_a_repeated_order_stores_neither_an_event_nor_a_job(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)
    assert client.put(f"/orders/{order_id}", json={"item": "pot"}).status_code == 409
    assert history(store, order_id) == ["placed"]
    assert [job.value.order_id for job in store.topic("jobs", value=Job).scheduled()].count(order_id) == 1


def test_one_of_many_concurrent_payments_succeeds(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)
    with ThreadPoolExecutor(10) as threads:
        assert sorted(threads.map(pay, [client] * 10, [order_id] * 10)) == [200] + [409] * 9
    assert [job.value.order_id for job in store.topic("jobs", value=Job).read()].count(order_id) == 1


def test_late_and_repeated_jobs_change_nothing(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)
    pay(client, order_id)
    jobs = [Job(action="expire", order_id=order_id), Job(action="ship", order_id=order_id)]
    store.topic("jobs", value=Job).append_many(jobs)
    wait_for(client, order_id, "shipped")
    wait_until(lambda: store.admin.groups("workers")[0].lag == 0)
    assert history(store, order_id) == ["placed", "paid", "shipped"]


def test_the_stream_resumes_after_the_last_event_id(client: httpx2.Client) -> None:
    first = place(client)
    with client.stream("GET", "/events") as response:
        last_id = next(event_id for event_id, event in events_of(response) if event["order_id"] == str(first))
    missed = place(client)
    with client.stream("GET", "/events", headers={"Last-Event-ID": last_id}) as response:
        placed = (UUID(event["order_id"]) for _, event in events_of(response) if event["type"] == "placed")
        assert next(placed) == missed
        live = place(client)
        assert next(placed) == live


def test_invalid_requests_are_refused(client: httpx2.Client) -> None:
    assert client.get(f"/orders/{uuid4()}").status_code == 404
    assert pay(client, uuid4()) == 404
    assert client.put(f"/orders/{uuid4()}", json={"item": 5}).status_code == 422
    assert client.get("/events", headers={"Last-Event-ID": "1000000000"}).status_code == 400


def test_a_new_client_starts_at_the_oldest_remaining_event(client: httpx2.Client, store: kafkalite.Store) -> None:
    *_, kept = (place(client) for _ in range(3))
    events = store.topic("events", key=UUID)
    first = next(events.read(key=kept)).offset
    events.delete_records({0: first})  # as retention would
    for headers in ({}, {"Last-Event-ID": str(first - 1)}):
        with client.stream("GET", "/events", headers=headers) as response:
            assert next(events_of(response))[1]["order_id"] == str(kept)
    assert client.get("/events", headers={"Last-Event-ID": str(first - 2)}).status_code == 410
