"""The programs that `overview` measures: the same small application on kafkalite, SQLite, Redis and huey.

It stores orders by customer. A stage turns them into invoices, and a task counts their items. The peers get every
advantage that a careful user could give them, including msgspec, which kafkalite uses for JSON.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any, Final

import msgspec

import kafkalite
from tests.benchmarks import peers, task_applications
from tests.benchmarks.peers import BATCH_RECORDS
from tests.benchmarks.queues import POLL_S, WORKERS

GROUP: Final = "billing"
CACHE_KIB: Final = 65_536
"""SQLite's page cache holds the whole database, which its default of 2 MB would not."""
GROW_WAL: Final = "create table if not exists padding as select zeroblob(6000000) as bytes"
"""A new WAL file grows until its first checkpoint, which makes flushes slower. This statement gets it past that."""

Value = dict[str, Any]
Record = tuple[str, Value]
"""A key and a value."""
Handler = Callable[[str, Value], object]
Transform = Callable[[Value], Value]

encode: Final = msgspec.json.Encoder().encode
decode: Final = msgspec.json.Decoder().decode


def batches_of(records: Sequence[Record]) -> Iterator[Sequence[Record]]:
    for start in range(0, len(records), BATCH_RECORDS):
        yield records[start : start + BATCH_RECORDS]


# Streams. `Sqlite` and `Redis` have the methods of `Kafkalite`, which documents them.
# Only the process that creates the topics passes `partitions`. A table and a Redis stream have none.


class Kafkalite(peers.Peer):
    name = module = "kafkalite"

    def __init__(self, directory: Path, *, durable: bool, partitions: int | None = None) -> None:
        self.store = kafkalite.connect(directory / "store.klite", durability="commit" if durable else "interval")
        self.orders = self.store.topic("orders", key=str, value=kafkalite.JSON, partitions=partitions)
        self.invoices = self.store.topic("invoices", key=str, value=kafkalite.JSON, partitions=partitions)
        self.indexed = self.store.topic("indexed", key=str, value=kafkalite.JSON, partitions=partitions, key_index=True)

    def close(self) -> None:
        self.store.close()

    def append(self, key: str, value: Value) -> None:
        """Store one order."""
        self.orders.append(value, key=key)

    def append_many(self, keys: Sequence[str], values: Sequence[Value]) -> None:
        """Store orders with one call, atomically. Only `Sqlite` has this too."""
        self.orders.append_many(values, keys=keys)

    def send_all(self, records: Sequence[Record]) -> None:
        """Store orders with one call each, but in batches. Return when all are stored."""
        with self.store.producer() as producer:
            for key, value in records:
                producer.send(self.orders, value, key=key)

    def consume(self, handle: Handler) -> int:
        """Handle all orders, and commit the position after each batch. Return the number of batches."""
        batch_count = 0
        with self.store.consumer_group(GROUP, self.orders, enable_auto_commit=False) as group:
            for batch in group.batches(max_records=BATCH_RECORDS, until="end"):
                for record in batch:
                    handle(record.key, record.value)
                group.commit()
                self.store.flush()  # A group's commit does not wait for the disk, but those of the peers do.
                batch_count += 1
        return batch_count

    def follow(self) -> Iterator[Record]:
        """Yield orders as they arrive."""
        with self.store.consumer_group(GROUP, self.orders) as group:
            for record in group:
                yield record.key, record.value

    def run_stage(self, transform: Transform) -> int:
        """Commit the invoices of each batch of orders together with the position. Return the number of batches."""
        batch_count = 0
        with self.store.consumer_group(GROUP, self.orders, enable_auto_commit=False) as group:
            for batch in group.batches(max_records=BATCH_RECORDS, until="end"):
                with self.store.transaction(group) as transaction:
                    for record in batch:
                        transaction.send(self.invoices, transform(record.value), key=record.key)
                batch_count += 1
        return batch_count

    def run_bulk_stage(self, transform: Transform) -> int:
        """Like `run_stage`, with one call for the invoices of a batch. The peers' stages already work that way."""
        batch_count = 0
        with self.store.consumer_group(GROUP, self.orders, enable_auto_commit=False) as group:
            for batch in group.batches(max_records=BATCH_RECORDS, until="end"):
                with self.store.transaction(group) as transaction:
                    invoices = [transform(order) for order in batch.values]
                    transaction.send_many(self.invoices, invoices, keys=batch.keys)
                batch_count += 1
        return batch_count

    def store_for_lookups(self, records: Sequence[Record]) -> None:
        with self.store.producer() as producer:
            for key, value in records:
                producer.send(self.indexed, value, key=key)

    def latest(self, key: str) -> Value:
        """Look up the latest value of a key among those of `store_for_lookups`."""
        return self.indexed.get(key).value

    def stored(self, name: str) -> list[Record]:
        """Return all "orders" or all "invoices", to check them."""
        topic = self.store.topic(name, key=str, value=kafkalite.JSON)
        return [(record.key, record.value) for record in topic.read()]

    def uncommitted(self) -> int:
        """Count the orders whose processing is not committed, to check that there are none."""
        with self.store.consumer_group(GROUP, self.orders) as group:
            return sum(1 for _ in group.records(until="end"))


class Sqlite(peers.Sqlite):
    insert_order = "insert into orders(key, value) values(?, ?)"
    select_orders = f"select id, key, value from orders where id > ? order by id limit {BATCH_RECORDS}"
    update_position = "update positions set last_id = ? where name = ?"

    def __init__(self, directory: Path, *, durable: bool, partitions: int | None = None) -> None:
        super().__init__(directory, durable=durable)
        self.execute(f"pragma cache_size=-{CACHE_KIB}")
        self.execute(GROW_WAL)

        for table in "orders", "invoices", "indexed_orders":
            self.execute(f"create table if not exists {table}(id integer primary key, key text, value blob)")
        self.execute("create index if not exists by_key on indexed_orders(key)")
        self.execute("create table if not exists positions(name text primary key, last_id integer)")
        self.execute("insert or ignore into positions values(?, 0)", (GROUP,))

    def _position(self) -> int:
        return self.execute("select last_id from positions where name = ?", (GROUP,)).fetchone()[0]

    def append(self, key: str, value: Value) -> None:
        self.execute(self.insert_order, (key, encode(value)))

    def append_many(self, keys: Sequence[str], values: Sequence[Value]) -> None:
        self.execute("begin immediate")
        self.connection.executemany(self.insert_order, zip(keys, map(encode, values), strict=True))
        self.execute("commit")

    def send_all(self, records: Sequence[Record]) -> None:
        for batch in batches_of(records):
            self.execute("begin immediate")
            for key, value in batch:
                self.execute(self.insert_order, (key, encode(value)))
            self.execute("commit")

    def consume(self, handle: Handler) -> int:
        batch_count = 0
        last_id = self._position()
        while rows := self.execute(self.select_orders, (last_id,)).fetchall():
            for _, key, value in rows:
                handle(key, decode(value))
            last_id = rows[-1][0]
            self.execute(self.update_position, (last_id, GROUP))
            batch_count += 1
        return batch_count

    def follow(self) -> Iterator[Record]:
        last_id = 0
        while True:
            for row_id, key, value in self.execute(self.select_orders, (last_id,)).fetchall():
                yield key, decode(value)
                last_id = row_id
            time.sleep(POLL_S)

    def run_stage(self, transform: Transform) -> int:
        batch_count = 0
        last_id = self._position()
        while rows := self.execute(self.select_orders, (last_id,)).fetchall():
            invoices = [(key, encode(transform(decode(value)))) for _, key, value in rows]
            last_id = rows[-1][0]

            self.execute("begin immediate")
            self.connection.executemany("insert into invoices(key, value) values(?, ?)", invoices)
            self.execute(self.update_position, (last_id, GROUP))
            self.execute("commit")
            batch_count += 1
        return batch_count

    run_bulk_stage = run_stage

    def store_for_lookups(self, records: Sequence[Record]) -> None:
        rows = ((key, encode(value)) for key, value in records)
        self.execute("begin immediate")
        self.connection.executemany("insert into indexed_orders(key, value) values(?, ?)", rows)
        self.execute("commit")

    def latest(self, key: str) -> Value:
        row = self.execute("select value from indexed_orders where key = ? order by id desc limit 1", (key,)).fetchone()
        return decode(row[0])

    def stored(self, name: str) -> list[Record]:
        return [(key, decode(value)) for key, value in self.execute(f"select key, value from {name} order by id")]

    def uncommitted(self) -> int:
        return self.execute("select count(*) from orders where id > ?", (self._position(),)).fetchone()[0]


class Redis(peers.Redis):
    name = "Redis"

    @classmethod
    def running(cls, directory: Path, *, durable: bool) -> AbstractContextManager[None]:
        return super().running(directory, durable=durable, unflushed="everysec")

    def __init__(self, directory: Path, *, durable: bool, partitions: int | None = None) -> None:
        import redis

        # With a single connection, a call does not pay for the connection pool.
        self.client: Any = redis.Redis(
            unix_socket_path=str(self._socket(directory)),
            single_connection_client=True,
            protocol=2,
            socket_timeout=None,
        )

    def _create_group(self) -> None:
        self.client.xgroup_create("orders", GROUP, id="0", mkstream=True)

    def _read_group(self, **options: object) -> list[tuple[bytes, dict[bytes, bytes]]]:
        response = self.client.xreadgroup(GROUP, "member", {"orders": ">"}, count=BATCH_RECORDS, **options)
        return response[0][1] if response else []

    def append(self, key: str, value: Value) -> None:
        self.client.xadd("orders", {b"key": key, b"value": encode(value)})

    def send_all(self, records: Sequence[Record]) -> None:
        for batch in batches_of(records):
            # Without MULTI, the server would flush after each part of the pipeline that it reads from the socket.
            with self.client.pipeline(transaction=True) as pipeline:
                for key, value in batch:
                    pipeline.xadd("orders", {b"key": key, b"value": encode(value)})
                pipeline.execute()

    def consume(self, handle: Handler) -> int:
        batch_count = 0
        self._create_group()
        while entries := self._read_group():
            for _, fields in entries:
                handle(fields[b"key"].decode(), decode(fields[b"value"]))
            self.client.xack("orders", GROUP, *(entry_id for entry_id, _ in entries))
            batch_count += 1
        return batch_count

    def follow(self) -> Iterator[Record]:
        self._create_group()
        while True:
            for _, fields in self._read_group(block=0, noack=True):
                yield fields[b"key"].decode(), decode(fields[b"value"])

    def run_stage(self, transform: Transform) -> int:
        batch_count = 0
        self._create_group()
        while entries := self._read_group():
            with self.client.pipeline(transaction=True) as transaction:
                for _, fields in entries:
                    invoice = encode(transform(decode(fields[b"value"])))
                    transaction.xadd("invoices", {b"key": fields[b"key"], b"value": invoice})
                transaction.xack("orders", GROUP, *(entry_id for entry_id, _ in entries))
                transaction.execute()
            batch_count += 1
        return batch_count

    run_bulk_stage = run_stage

    def store_for_lookups(self, records: Sequence[Record]) -> None:
        for batch in batches_of(records):
            self.client.hset("latest", mapping={key: encode(value) for key, value in batch})

    def latest(self, key: str) -> Value:
        return decode(self.client.hget("latest", key))

    def stored(self, name: str) -> list[Record]:
        return [(fields[b"key"].decode(), decode(fields[b"value"])) for _, fields in self.client.xrange(name)]

    def uncommitted(self) -> int:
        pending_count = self.client.xpending("orders", GROUP)["pending"]
        return pending_count + len(self._read_group())


# Tasks. Each module `app` defines `enqueue`, `get_result`, `count_waiting`, `warm_up` and `close`.

KAFKALITE_TASKS: Final = task_applications.Application(
    source="""
import os
from kafkalite.tasks import Tasks

app = Tasks(os.path.join(os.path.dirname(__file__), "store.klite"))

@app.task
def count_items(order: dict) -> int:
    return len(order["items"])

def get_result(result, timeout):
    return result.get(timeout=timeout)

def count_waiting():
    return app.counts()["READY"]

def warm_up():
    app.counts()

enqueue = count_items.enqueue
close = app.close
""",
    # Unlike `kafkalite tasks run`, this needs no extra.
    command=("-c", f"from app import app; app.run(workers={WORKERS})"),
    worker_arguments="",
)

HUEY_TASKS: Final = task_applications.Application(
    source=f"""
import os
from huey import SqliteHuey

app = SqliteHuey(filename=os.path.join(os.path.dirname(__file__), "huey.db"), fsync=True)

@app.task()
def count_items(order: dict) -> int:
    return len(order["items"])

def get_result(result, timeout):
    return result.get(blocking=True, timeout=timeout, max_delay={POLL_S})

def warm_up():
    app.storage.sql({GROW_WAL!r}, commit=True)

enqueue = count_items
count_waiting = app.pending_count
close = app.storage.close
close()  # The worker command forks, and a SQLite connection must not cross a fork.
""",
    command=("-c", task_applications.HUEY_WITHOUT_REDIS),
    worker_arguments=f"app.app -k process -w {WORKERS} --delay {POLL_S} --max-delay {POLL_S} --quiet",
)
