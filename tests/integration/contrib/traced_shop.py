"""A program whose trace passes through a request, a topic, a pool and a task. Each process saves its spans at exit.

With the argument `confluent`, a consumer of confluent-kafka then reads the task's record, with its own instrumentation.
"""

import atexit
import json
import os
import sys
from pathlib import Path
from typing import Any

from opentelemetry import baggage, context, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import kafkalite
from kafkalite.contrib.opentelemetry import instrument, processing
from kafkalite.tasks import TaskContext, Tasks

SECRET = "card-4242"

exporter = InMemorySpanExporter()
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
trace.set_tracer_provider(provider)
app = Tasks("shop.klite")


@atexit.register
def save_spans() -> None:
    spans = [json.loads(span.to_json()) | {"pid": os.getpid()} for span in exporter.get_finished_spans()]
    Path(f"spans-{os.getpid()}.json").write_text(json.dumps(spans))


@app.task(name="ship", takes_context=True)
async def ship(task: TaskContext, card: str) -> None:
    trace.get_current_span().set_attribute("tenant", str(baggage.get_baggage("tenant")))
    task.transaction.send(app.store.topic("shipments"), card.encode())


@app.task(name="echo")
def echo(card: str) -> Any:
    return map(int, [card])  # This fails only when the result is stored, after the attempt's span has ended.


async def bill(record: Any) -> None:
    await ship.aenqueue(record.value.decode())


def count(_batch: Any) -> None:
    pass


def post_order() -> None:
    from fastapi import FastAPI
    from fastapi.testclient import TestClient

    web = FastAPI()

    @web.post("/orders")
    async def place_order() -> None:
        orders = await app.astore.topic("orders")
        token = context.attach(baggage.set_baggage("tenant", "north"))
        await orders.append(SECRET.encode(), key=SECRET.encode())
        context.detach(token)

    with TestClient(web) as client:
        client.post("/orders").raise_for_status()


def consume_with_confluent() -> None:
    import confluent_kafka
    from opentelemetry.instrumentation.confluent_kafka import ConfluentKafkaInstrumentor

    with kafkalite.serve(app.store, port=0) as server:
        settings = {"bootstrap.servers": server.bootstrap, "group.id": "carrier", "auto.offset.reset": "earliest"}
        consumer = ConfluentKafkaInstrumentor().instrument_consumer(confluent_kafka.Consumer(settings))
        consumer.subscribe(["shipments"])
        while consumer.poll(1) is None:
            pass
        consumer.close()


if __name__ == "__main__":
    instrument()  # The workers do not run this line.
    post_order()
    app.store.consumer_group("billing", "orders").run(bill, until="end")
    echo.enqueue("not a number")
    app.run(burst=True)

    for shipment in app.store.topic("shipments").read():
        with processing(shipment, group_id="audit"):
            pass

    clicks = app.store.topic("clicks")
    clicks.append(b"")
    clicks.append_many([b"", b""])
    app.store.consumer_group("counting", clicks).run_batches(count, until="end")

    if "confluent" in sys.argv:
        consume_with_confluent()
    app.close()
