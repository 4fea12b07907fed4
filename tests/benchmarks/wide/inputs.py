"""The records of the rows, as Python values, a store, a SQLite database, JSON lines and an Arrow table."""

import dataclasses
import functools
import itertools
import random
import sqlite3
import sys
from contextlib import closing
from pathlib import Path

import msgspec

import kafkalite
from tests.benchmarks.wide.rows import fresh

COMMAND = str(Path(sys.executable).with_name("kafkalite"))
FIRST_MS = 1_700_000_000_000  # The timestamp of the first record. There is one record each second.

encode, decode = msgspec.json.encode, msgspec.json.decode

AGGREGATE = "SELECT city, count(*), max(amount) FROM {} GROUP BY city ORDER BY city"
FILTER = "SELECT id, note FROM {} WHERE amount > 990 ORDER BY id"
COLUMNS = "SELECT id, city, amount, paid, note FROM {}"


@dataclasses.dataclass
class Order:
    id: int
    city: str
    amount: float
    paid: bool
    note: str


@functools.cache
def order_model():
    import pydantic

    return pydantic.create_model("OrderModel", **{f.name: (f.type, ...) for f in dataclasses.fields(Order)})


@dataclasses.dataclass(frozen=True)
class Data:
    """Records, and files that hold them. Each key has ten records.

    Shapes: `plain` is JSON with 5 fields, `wide` has 100, `long keys` have 200 characters, and `headers` are four
    for each record. `dataclass` and `pydantic` are `plain` with a type. `blobs` have a note of 200 kB.
    """

    size: int
    shape: str = "plain"
    partitions: int = 1
    indexed: bool = False

    def __str__(self):
        return f"{self.size:,} {self.shape}, {self.partitions}p" + (", index" if self.indexed else "")

    @property
    def type(self):
        if self.shape == "pydantic":
            return order_model()
        return Order if self.shape == "dataclass" else kafkalite.JSON

    @functools.cached_property
    def keys(self):
        width = 200 if self.shape == "long keys" else 12
        return [f"user-{i % max(self.size // 10, 1):0{width - 5}}" for i in range(self.size)]

    @functools.cached_property
    def values(self):
        chance = random.Random(1)
        extra = range(95 if self.shape == "wide" else 0)
        values = [
            {"id": i, "city": f"city-{i % 20}", "amount": chance.randrange(100_000) / 100, "paid": i % 3 == 0}
            | {"note": chance.randbytes(100_000 if self.shape == "blobs" else 12).hex()}
            | {f"field_{j}": chance.randrange(1000) if j % 2 else f"text-{(i + j) % 97}" for j in extra}
            for i in range(self.size)
        ]
        return values if self.type is kafkalite.JSON else [self.type(**value) for value in values]

    @functools.cached_property
    def headers(self):
        if self.shape != "headers":
            return None
        common = [("source", b"shop"), ("type", b"order"), ("version", b"3")]
        return [[("trace", b"%032x" % i), *common] for i in range(self.size)]

    @functools.cached_property
    def codec(self):
        if self.shape == "pydantic":
            return self.type.model_dump_json, self.type.model_validate_json
        return encode, msgspec.json.Decoder(Order).decode if self.shape == "dataclass" else decode

    def topic(self, store, name="orders", **settings):
        if self.indexed:
            settings["key_index"] = True
        return store.topic(name, key=str, value=self.type, partitions=self.partitions, **settings)

    def chunks(self, size):
        """Yield the arguments of `append_many` for `size` records at a time."""
        for start in range(0, self.size, size):
            part = slice(start, start + size)
            yield {
                "values": self.values[part],
                "keys": self.keys[part],
                "timestamps_ms": [FIRST_MS + 1000 * i for i in range(self.size)[part]],
                "headers": self.headers and self.headers[part],
            }

    def new_store(self, folder="scratch", **settings):
        path = fresh(".klite", folder)
        with kafkalite.connect(path) as store:
            topic = self.topic(store, retention_ms=-1, **settings)
            for chunk in self.chunks(1000):
                topic.append_many(**chunk)
        return path

    def insert(self, db, values, keys, timestamps_ms, headers):
        dump = self.codec[0]
        headers = map(msgspec.msgpack.encode, headers) if headers else itertools.repeat(None)
        rows = zip(keys, timestamps_ms, headers, values, strict=False)
        with db:
            db.executemany(INSERT, [(hash(k) % self.partitions, k, t, h, dump(v)) for k, t, h, v in rows])

    def select(self, db, condition="", parameters=()):
        load, unpack = self.codec[1], msgspec.msgpack.decode
        rows = db.execute(f"SELECT id, key, ts, headers, value FROM orders {condition}", parameters)
        return ((i, key, ts, headers and unpack(headers), load(value)) for i, key, ts, headers, value in rows)

    def new_db(self, *indexes, folder="scratch"):
        path = fresh(".db", folder)
        with database(path, *indexes, *["key"] * self.indexed) as db:
            for chunk in self.chunks(1000):
                self.insert(db, **chunk)
        return path

    @functools.cached_property
    def store(self):
        return self.new_store(folder=".")

    @functools.cached_property
    def db(self):
        return self.new_db(folder=".")

    @functools.cached_property
    def lines(self):
        path = Path(fresh(".jsonl", "."))
        path.write_bytes(b"".join(encode(value) + b"\n" for value in self.values))
        return str(path)

    @functools.cached_property
    def table(self):
        import pyarrow as pa

        return pa.Table.from_pylist(self.values)


@functools.cache
def scaled(data, factor):
    """Return an input with `factor` times the records. Equal inputs share their files."""
    return dataclasses.replace(data, size=max(round(data.size * factor), 1))


INSERT = "INSERT INTO orders(part, key, ts, headers, value) VALUES (?, ?, ?, ?, ?)"


def database(path, *indexes):
    db = sqlite3.connect(path, check_same_thread=False)
    db.executescript("PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL")
    db.execute("CREATE TABLE IF NOT EXISTS orders(id INTEGER PRIMARY KEY, part, key, ts, headers, value)")
    for columns in indexes:
        db.execute(f"CREATE INDEX IF NOT EXISTS [{columns}] ON orders({columns})")
    return closing(db)


ONE, SMALL, MEDIUM, LARGE = Data(1), Data(1000), Data(10_000), Data(100_000)
SMALL_64, MEDIUM_64, LARGE_64 = (Data(size, partitions=64) for size in (1000, 10_000, 100_000))
WIDE, HEADERS = Data(10_000, "wide"), Data(20_000, "headers")
TYPED = Data(20_000, "dataclass"), Data(20_000, "pydantic")
KEYED, LONG_KEYS = Data(1000, indexed=True), Data(50_000, "long keys", indexed=True)
KEYED_64 = Data(50_000, partitions=64, indexed=True)
