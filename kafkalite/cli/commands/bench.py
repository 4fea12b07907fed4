"""`kafkalite bench`: how fast a store is on this machine, printed like kafka-producer-perf-test.

    produce   records through a Producer; latency from `send` to its acknowledgement
    append    commits of a few records each, one after another; latency of a commit
    consume   reading back; latency of a batch

Values are random bytes, generated before the clock starts. At most 10,000 latencies are measured, evenly spread, so
that measuring does not lower the rate. Without a store, a temporary store in the system's temporary directory is used.
That directory may be in memory, where a flush costs nothing, so the output names it.
"""

import math
import random
import tempfile
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from time import perf_counter, sleep
from typing import Any, Final, NamedTuple

import rich_click as click

import kafkalite
from kafkalite.cli import counts, output
from kafkalite.cli.app import LazyGroup, examples
from kafkalite.cli.command import ENVIRONMENT
from kafkalite.cli.options import command_config_option, connect, json_option, settings_option
from kafkalite.cli.progress_bar import progress_callback
from kafkalite.errors import StorePermissionError, UnsupportedError

MAX_LATENCIES: Final = 10_000
PERCENTILES: Final = (50.0, 95.0, 99.0, 99.9)
DISTINCT_VALUES: Final = 1000
MB: Final = 1024 * 1024
FILL_STEP: Final = 1000
SEED: Final = 1


class Load(NamedTuple):
    """The work to do: the number of records, their size, and records per second (-1 for unlimited)."""

    num_records: int
    record_size: int
    throughput: float

    def values(self) -> list[bytes]:
        """Return the values to send, the same in each run."""
        source = random.Random(SEED)  # noqa: S311  (for bytes that do not compress, not for secrets)
        return [source.randbytes(self.record_size) for _ in range(min(DISTINCT_VALUES, self.num_records))]

    def pause(self, done: int, started: float) -> None:
        """Sleep until this many records are due."""
        if self.throughput > 0:
            early = done / self.throughput - (perf_counter() - started)
            if early > 0:
                sleep(early)


class Result(NamedTuple):
    """The measurements. `size` is that of a record, and `latencies` are the unsorted seconds that `what` took."""

    benchmark: str
    records: int
    size: int
    seconds: float
    latencies: Sequence[float]
    what: str

    def percentile(self, share: float) -> float:
        """Return the latency in ms of a percentile (0 to 100)."""
        if not self.latencies:
            return 0.0
        ordered = sorted(self.latencies)
        index = min(len(ordered) - 1, int(len(ordered) * share / 100))
        return 1000 * ordered[index]

    def members(self) -> dict[str, Any]:
        """Convert the result to a JSON object."""
        rate = self.records / self.seconds
        return {
            "benchmark": self.benchmark,
            "records": self.records,
            "seconds": self.seconds,
            "records_per_second": rate,
            "mb_per_second": rate * self.size / MB,
            "latency_of": self.what,
            "avg_latency_ms": self._average(),
            "max_latency_ms": self.percentile(100),
            **{f"p{share:g}_latency_ms": self.percentile(share) for share in PERCENTILES},
        }

    def _average(self) -> float:
        return 1000 * sum(self.latencies) / len(self.latencies) if self.latencies else 0.0

    def __str__(self) -> str:
        rate = self.records / self.seconds
        parts = ", ".join(f"{self.percentile(share):.2f} ms {share:g}th" for share in PERCENTILES)
        verb = {"produce": "sent", "append": "sent", "consume": "read"}[self.benchmark]
        return (
            f"{self.records} records {verb}, {rate:.1f} records/sec ({rate * self.size / MB:.2f} MB/sec), "
            f"{self._average():.2f} ms avg latency, {self.percentile(100):.2f} ms max latency, {parts}."
        )


@click.group(
    cls=LazyGroup,
    epilog=examples("kafkalite bench produce", "kafkalite bench append --batch 1", "kafkalite bench consume"),
)
def bench() -> None:
    """Measure throughput and latency of a store, as kafka-producer-perf-test prints them."""


def shared_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options of all benchmarks."""
    decorators = [
        click.option(
            "--num-records",
            type=click.IntRange(1),
            default=200_000,
            show_default=True,
            metavar="N",
            help="The number of records.",
        ),
        click.option(
            "--record-size",
            type=click.IntRange(1),
            default=100,
            show_default=True,
            metavar="BYTES",
            help="The size of each value.",
        ),
        click.option(
            "--partitions",
            type=click.IntRange(1),
            default=1,
            show_default=True,
            metavar="N",
            help="Partitions of the topic, if it is created.",
        ),
        click.argument("store", required=False, type=click.Path()),
        click.option(
            "-s",
            "--store",
            "store_named",
            type=click.Path(),
            metavar="PATH",
            help="Use this store, and keep the written records in it. The default is a temporary store. "
            f"{ENVIRONMENT} is ignored.",
        ),
        click.option(
            "--topic", default="bench", show_default=True, metavar="TOPIC", help="The topic to use for the benchmark."
        ),
        click.option(
            "--durability",
            type=click.Choice(["commit", "interval", "none"]),
            help="The store's durability. The default for a new store is commit.",
        ),
        command_config_option,
        json_option,
    ]
    for decorate in reversed(decorators):
        command = decorate(command)
    return command


throughput_option = click.option(
    "--throughput",
    type=float,
    default=-1.0,
    show_default="unlimited",
    metavar="N",
    help="At most N records per second.",
)


@bench.command(
    epilog=examples(
        "kafkalite bench produce",
        "kafkalite bench produce --num-records 1000000 --record-size 1000 --durability interval",
        "kafkalite bench produce --throughput 5000 -c linger.ms=1",
    )
)
@shared_options
@throughput_option
@settings_option
def produce(*, settings: dict[str, str], throughput: float, as_json: bool, **options: Any) -> None:
    """Send records through a producer; latency is from a send to its acknowledgement.

    -c sets producer settings: linger.ms, batch.size, compression.type, acks.
    """
    load = Load(options["num_records"], options["record_size"], throughput)
    with _store(options) as (store, topic):
        _report(_produced(store, topic, load, settings), store, as_json=as_json)


def _produced(store: kafkalite.Store, topic: kafkalite.Topic[Any, Any], load: Load, settings: dict[str, str]) -> Result:
    """Send the load through a producer, and measure it. The time includes the final flush."""
    latencies = array("d")
    values = load.values()
    sampling_interval = math.ceil(load.num_records / MAX_LATENCIES)
    with progress_callback("sending", "items") as on_progress, store.producer(config=settings) as producer:
        on_progress(0, load.num_records)  # This sets up the bar before the measurement starts.
        started = perf_counter()
        for number in range(load.num_records):
            delivery = producer.send(topic, values[number % len(values)])
            if number % sampling_interval == 0:
                delivery.add_done_callback(_stopwatch(latencies))
                on_progress(number, load.num_records)
            load.pause(number, started)
        producer.flush()
        seconds = perf_counter() - started
    return Result("produce", load.num_records, load.record_size, seconds, latencies, "a record")


def _stopwatch(latencies: "array[float]") -> Callable[[object], None]:
    """Start a stopwatch. Calling the result records the elapsed time."""
    started = perf_counter()
    return lambda _: latencies.append(perf_counter() - started)


@bench.command(
    epilog=examples(
        "kafkalite bench append --num-records 2000 --batch 1",
        "kafkalite bench append --batch 100 --durability interval",
    )
)
@shared_options
@click.option("--batch", type=click.IntRange(1), default=1, show_default=True, metavar="N", help="Records per commit.")
@throughput_option
def append(*, batch: int, throughput: float, as_json: bool, **options: Any) -> None:
    """Commit records directly, one commit after another; latency is that of a commit.

    With durability "commit" each commit waits for a flush of the disk.
    """
    load = Load(options["num_records"], options["record_size"], throughput)
    with _store(options) as (store, topic):
        _report(_appended(topic, load, batch), store, as_json=as_json)


def _appended(topic: kafkalite.Topic[Any, Any], load: Load, batch: int) -> Result:
    """Append the load in commits of `batch` records, and measure each commit."""
    latencies = array("d")
    values = load.values()
    with progress_callback("appending", "items") as on_progress:
        on_progress(0, load.num_records)
        started = perf_counter()
        for first in range(0, load.num_records, batch):
            batch_values = [
                values[number % len(values)] for number in range(first, min(first + batch, load.num_records))
            ]
            before = perf_counter()
            topic.append_many(batch_values)
            latencies.append(perf_counter() - before)
            on_progress(first, load.num_records)
            load.pause(first + batch, started)
        seconds = perf_counter() - started
    return Result("append", load.num_records, load.record_size, seconds, latencies, "a commit")


@bench.command(
    epilog=examples("kafkalite bench consume", "kafkalite bench consume shop.klite --topic orders --num-records 1")
)
@shared_options
def consume(*, as_json: bool, **options: Any) -> None:
    """Read records back; latency is that of a batch.

    If the topic has fewer records than --num-records, the missing ones are written first.
    """
    load = Load(options["num_records"], options["record_size"], -1)
    with _store(options) as (store, topic):
        total = counts.total(counts.partitions_of(store, [topic.name]))
        existing = total.offsets if total.records is None else total.records
        if existing < load.num_records:
            _fill(store, topic, load._replace(num_records=load.num_records - existing))
        _report(_consumed(topic, max(existing, load.num_records)), store, as_json=as_json)


def _fill(store: kafkalite.Store, topic: kafkalite.Topic[Any, Any], load: Load) -> None:
    """Write the records that `consume` will read. This is not measured."""
    values = load.values()
    with progress_callback("writing", "items") as on_progress, store.producer() as producer:
        for start in range(0, load.num_records, FILL_STEP):
            on_progress(start, load.num_records)
            numbers = range(start, min(start + FILL_STEP, load.num_records))
            producer.send_many(topic, [values[number % len(values)] for number in numbers])


def _consumed(topic: kafkalite.Topic[Any, Any], expected: int) -> Result:
    """Read the whole topic, and measure each batch. `expected` is the total for the progress bar."""
    latencies = array("d")
    records = size = 0
    with progress_callback("reading", "items") as on_progress:
        on_progress(0, expected)
        started = before = perf_counter()
        for batch in topic.batches():
            records += len(batch)
            size += sum(len(record.value or b"") + len(record.key or b"") for record in batch)
            now = perf_counter()
            latencies.append(now - before)
            before = now
            on_progress(records, expected)
        seconds = perf_counter() - started
    return Result("consume", records, round(size / max(1, records)), seconds, latencies, "a batch")


# Helpers


@contextmanager
def _store(options: dict[str, Any]) -> Iterator[tuple[kafkalite.Store, kafkalite.Topic[Any, Any]]]:
    """Open the named store, or a temporary one, and the topic in it."""
    with ExitStack() as stack:
        path = options.get("store") or options["store_named"]
        if not path:
            temporary = stack.enter_context(tempfile.TemporaryDirectory(prefix="kafkalite-bench-"))
            path = Path(temporary) / "bench.klite"

        with connect(str(path), durability=options["durability"]) as store:
            exists = options["topic"] in store.topics()
            yield store, store.topic(options["topic"], partitions=None if exists else options["partitions"])


def _report(result: Result, store: kafkalite.Store, *, as_json: bool) -> None:
    durability = None
    with suppress(UnsupportedError, StorePermissionError):
        durability = store.settings["durability"]
    if as_json:
        output.print_json({**result.members(), "durability": durability, "store": store.location})
        return
    output.print_line(str(result))
    output.print_message(f"durability {durability or 'unknown'}, store {store.location}, latency of {result.what}")
