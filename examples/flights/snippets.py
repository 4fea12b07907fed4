"""The Python snippets that the demo prints for each chapter.

Each snippet builds on the previous one, and the tests run them in order. `$store` is replaced with the store's name.
Lines are at most 70 columns.
"""

from string import Template
from typing import Final

from examples.flights.summary import QUERY

PIPELINE: Final = Template("""\
import kafkalite

with kafkalite.connect("$store") as store:
    routes = store.topic("routes", partitions=6, key=str, value=str)
    with store.producer() as producer:
        producer.send(routes, "EWR to IAH", key="N14228")
    with store.consumer_group("printers", routes) as group:
        for record in group.records(until="end"):  # in each process
            print(record.key, record.value)
""")

EVENTS: Final = Template("""\
from examples.flights.events import Canceled, Departed

with kafkalite.connect("$store") as store:
    events = store.topic("events", key=str, value=Departed | Canceled,
                         key_index=True)
    history = list(events.read(key="N14228"))
    last = history[-1].offset if history else -1
    events.append(Departed("UA", "EWR", "IAH", delay=2),
                  key="N14228", expected_key_offset=last)
""")

TASKS: Final = Template("""\
from kafkalite.tasks import Tasks

app = Tasks("$store")

@app.task(takes_context=True, retries=2)
def notify(context, flight: int):
    notices = app.store.topic("notices", value=int)
    context.transaction.send(notices, flight)  # stored exactly once

notify.enqueue(838)  # for `kafkalite tasks run MODULE:app`
""")

STREAM: Final = Template("""\
with kafkalite.connect("$store") as store:
    board = store.topic("board", key=str, key_index=True)
    for record in board.read(key="EWR", until=None, timeout=1):
        print(record.offset, record.value)  # resume with start=
""")

SQL: Final = Template(f'''\
query = """
{QUERY}"""
with kafkalite.connect("$store") as store:
    print(*store.sql(query))
''')

WINDOWS: Final = Template("""\
from datetime import timedelta
from kafkalite.streams import Processor

def count(period):  # once for each complete day
    flights = period.table(departures)  # for Polars or DuckDB
    period.tx.send(counts, len(flights))

with kafkalite.connect("$store") as store:
    departures = store.topic("departures", value=Departed)
    counts = store.topic("counts", value=int)
    Processor(store, "count", [departures], count,
              size=timedelta(days=1), grace=timedelta(hours=2)
              ).run(until="final")
""")

CLIENT: Final = Template("""\
from confluent_kafka import Consumer

with (kafkalite.connect("$store") as store,
      kafkalite.serve(store, port=0) as server):
    consumer = Consumer({"bootstrap.servers": server.bootstrap,
                         "group.id": "reports",
                         "auto.offset.reset": "earliest"})
    consumer.subscribe(["events"])
    print(consumer.poll().value())
    consumer.close()
""")

ALL: Final = (PIPELINE, EVENTS, TASKS, STREAM, SQL, WINDOWS, CLIENT)
"""In the order of the demo."""
