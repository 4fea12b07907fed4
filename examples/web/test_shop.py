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
    """Run a Python module in another process during the block."""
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
    response = client.put(f"/orders/{order_id}", json={"item": "tea", **fields})
    assert response.status_code == 201
    return order_id


def pay(client: httpx2.Client, order_id: UUID) -> int:
    """Pay for an order, and return the HTTP status."""
    return client.post(f"/orders/{order_id}/payment", json={"reference": "card 1"}).status_code


def wait_for(client: httpx2.Client, order_id: UUID, event_type: str) -> None:
    wait_until(lambda: client.get(f"/orders/{order_id}").json()["type"] == event_type)


def history(store: kafkalite.Store, order_id: UUID) -> list[str]:
    """Return the types of an order's events."""
    events = store.topic("events", key=UUID, value=Event)
    return [record.value.type for record in events.read(key=order_id)]


def events_of(response: httpx2.Response) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield the ID and the data of each server-sent event. An empty line ends an event."""
    fields: dict[str, str] = {}
    for line in response.iter_lines():
        name, _, value = line.partition(": ")
        fields[name] = value
        if not line and "data" in fields:
            yield fields["id"], json.loads(fields.pop("data"))


def test_a_paid_order_is_shipped(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)

    status = pay(client, order_id)

    assert status == 200
    wait_for(client, order_id, "shipped")
    assert history(store, order_id) == ["placed", "paid", "shipped"]


def test_an_unpaid_order_expires(client: httpx2.Client, store: kafkalite.Store) -> None:
    open_order = place(client)
    expiring_order = place(client, pay_within_seconds=0.2)
    wait_for(client, expiring_order, "expired")

    status = pay(client, expiring_order)

    assert status == 409
    assert history(store, open_order) == ["placed"]
    assert history(store, expiring_order) == ["placed", "expired"]


def test_a_repeated_order_stores_neither_an_event_nor_a_job(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)

    response = client.put(f"/orders/{order_id}", json={"item": "pot"})

    assert response.status_code == 409
    assert history(store, order_id) == ["placed"]
    orders_to_expire = [job.value.order_id for job in store.topic("jobs", value=Job).scheduled()]
    assert orders_to_expire.count(order_id) == 1


def test_one_of_many_concurrent_payments_succeeds(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)

    with ThreadPoolExecutor(10) as threads:
        payments = [threads.submit(pay, client, order_id) for _ in range(10)]

    statuses = sorted(payment.result() for payment in payments)
    assert statuses == [200] + [409] * 9
    orders_with_jobs = [job.value.order_id for job in store.topic("jobs", value=Job).read()]
    assert orders_with_jobs.count(order_id) == 1


def test_late_and_repeated_jobs_change_nothing(client: httpx2.Client, store: kafkalite.Store) -> None:
    order_id = place(client)
    pay(client, order_id)

    jobs = [Job(action="expire", order_id=order_id), Job(action="ship", order_id=order_id)]
    store.topic("jobs", value=Job).append_many(jobs)
    wait_for(client, order_id, "shipped")
    wait_until(lambda: store.admin.groups("workers")[0].lag == 0)

    assert history(store, order_id) == ["placed", "paid", "shipped"]


def test_the_stream_resumes_after_the_last_event_id(client: httpx2.Client) -> None:
    first_order = place(client)
    with client.stream("GET", "/events") as response:
        last_id = next(event_id for event_id, event in events_of(response) if event["order_id"] == str(first_order))
    missed_order = place(client)

    with client.stream("GET", "/events", headers={"Last-Event-ID": last_id}) as response:
        placed_orders = (UUID(event["order_id"]) for _, event in events_of(response) if event["type"] == "placed")
        assert next(placed_orders) == missed_order

        live_order = place(client)
        assert next(placed_orders) == live_order


def test_invalid_requests_are_refused(client: httpx2.Client) -> None:
    assert client.get(f"/orders/{uuid4()}").status_code == 404
    assert pay(client, uuid4()) == 404
    assert client.put(f"/orders/{uuid4()}", json={"item": 5}).status_code == 422
    assert client.get("/events", headers={"Last-Event-ID": "1000000000"}).status_code == 400


def test_a_new_client_starts_at_the_oldest_remaining_event(client: httpx2.Client, store: kafkalite.Store) -> None:
    place(client)
    place(client)
    remaining_order = place(client)
    events = store.topic("events", key=UUID)
    first_offset = next(events.read(key=remaining_order)).offset

    events.delete_records({0: first_offset})  # Delete the earlier events, as retention would.

    for headers in ({}, {"Last-Event-ID": str(first_offset - 1)}):
        with client.stream("GET", "/events", headers=headers) as response:
            _, first_event = next(events_of(response))
            assert first_event["order_id"] == str(remaining_order)

    response = client.get("/events", headers={"Last-Event-ID": str(first_offset - 2)})
    assert response.status_code == 410
