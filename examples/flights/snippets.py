"""The Python snippets that the demo prints for each step.

Each snippet builds on the previous one, and the tests run them in order. `$source`, `$store`, `$partitions` and
`$start` are replaced with the demo's values. Lines are at most 70 columns.
"""

from string import Template
from typing import Final

from examples.flights.summary import QUERY

EVENTS: Final = Template("""\
import kafkalite
from examples.flights.events import Canceled, Departed

with kafkalite.connect("$store") as store:
    events = store.topic("events", key=str, value=Departed | Canceled,
                         key_index=True)
    history = list(events.read(key="N14228"))
    last = history[-1].offset if history else -1
    events.append(Departed("UA", "EWR", "IAH", delay=2),
                  key="N14228", expected_key_offset=last)
""")

JOBS: Final = Template("""\
from pprint import pprint  # a handler is any importable function

with kafkalite.connect("$store") as store:
    jobs = store.topic("cancellations", key=str, value=Canceled)
    jobs.append(Canceled("EV", "EWR", "RDU"), key="N18120")
    failed = store.topic("cancellations.failed")
    group = store.share_group("notifiers", jobs, dead_letter=failed)
    group.run(pprint, workers=2, until="end")
""")

SQL: Final = Template(f'''\
query = """
{QUERY}"""
with kafkalite.connect("$store") as store:
    print(*store.sql(query))
''')

INGEST: Final = Template("""\
from examples.flights.flights import read_flights

rows = read_flights($source).rows
lines, keys, times = zip(*rows)   # bytes, bytes or None, milliseconds
with kafkalite.connect("$store") as store:
    flights = store.topic("flights", partitions=$partitions)
    with store.producer() as producer:
        producer.send_many(flights, lines, keys=keys,
                           timestamps_ms=times)
""")

READ: Final = Template("""\
with kafkalite.connect("$store") as store:     # any process
    for record in store.topic("flights").read():
        print(record.partition, record.offset, record.value)
""")

REPLAY: Final = Template("""\
from datetime import UTC, datetime

with kafkalite.connect("$store") as store:
    start = datetime($start, tzinfo=UTC)
    for record in store.topic("flights").read(start=start):
        print(record.timestamp, record.value)
""")

CRASH: Final = Template("""\
with kafkalite.connect("$store") as store:
    proof = store.topic("crash-proof")
    for line in lines[:100]:
        metadata = proof.append(line)  # returns when it is on disk
        print(metadata.partition, metadata.offset)
    assert store.check().ok            # also after a kill
""")

GROUP: Final = Template("""\
with kafkalite.connect("$store") as store:     # in each process
    with store.consumer_group("delays", ["flights"]) as group:
        for record in group.records(until="end"):
            print(record.partition, record.offset)
""")

ALL: Final = (EVENTS, JOBS, SQL, INGEST, READ, REPLAY, CRASH, GROUP)
"""In the order of the demo."""
