"""The operations that faults are injected into, each with its setup.

A crash or an error may interrupt `act` at any step. It may then be called again, with or without faults.
"""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass

from kafkalite.api.store import engine_of
from kafkalite.backend.operation import Append, Operation
from kafkalite.errors import DeliveryError, KafkaliteError, OffsetConflictError
from kafkalite.storage.cleaner.scheduler import cleaner_of
from kafkalite.storage.journal.segment import BYTE_MASK, NUMBER_SHIFT
from tests.integration.faults.world import EVENTS, TOPIC, World
from tests.kit.imitation import imitation
from tests.unit.storage.kit import batch

FILLING = 48 * 1024
ROOM = 64 * 1024
SCRATCH = "scratch"


@dataclass(frozen=True)
class Work:
    """An operation by its name; `levels` are the durabilities under which it has steps of its own."""

    name: str
    act: Callable[[World], None]
    prepare: Callable[[World], None] = World.ensure_open
    levels: tuple[str, ...] = ("commit", "interval", "none")


def append(world: World) -> None:
    (value,) = world.notes.values(1)
    done = world.topic.append(value, partition=1, key=b"k", headers=[("h", b"x")])
    world.notes.acknowledge(1, done.offset, value)


def append_conditionally(world: World) -> None:
    """As an event store does: after a conflict with what is appended and not yet visible, look again and try again."""
    (value,) = world.notes.values(1)
    try:
        done = world.topic.append(value, partition=0, expected_end_offset=world.topic.end_offsets()[0])
    except OffsetConflictError:
        world.store.flush()
        done = world.topic.append(value, partition=0, expected_end_offset=world.topic.end_offsets()[0])
    world.notes.acknowledge(0, done.offset, value)


def append_over_partitions(world: World) -> None:
    """One commit of several batches."""
    values = world.notes.values(9)
    ranges = world.topic.append_many(values, keys=[b"%d" % number for number in range(9)])
    partitions = [world.topic._encoder.partitions[b"%d" % number] for number in range(9)]
    for partition, offsets in ranges.items():
        own = [value for value, chosen in zip(values, partitions, strict=True) if chosen == partition]
        for offset, value in zip(offsets, own, strict=True):
            world.notes.acknowledge(partition, offset, value)


def append_queued(world: World) -> None:
    """Three commits that go into one transaction, as those of one producer do."""
    state = world.topic._state
    batches = [world.notes.values(2) for _ in range(3)]
    operations = [
        Operation([Append(state.log_ids[number], batch(value), state) for number, value in enumerate(values)])
        for values in batches
    ]
    engine_of(world.store).commit_all(operations)
    for operation, values in zip(operations, batches, strict=True):
        assert operation.is_done
        assert operation.error is None
        for number, (value, offset) in enumerate(zip(values, operation.offsets, strict=True)):
            world.notes.acknowledge(number, offset, value)


def send(world: World) -> None:
    """A producer's batches; what an error kept back is sent with those of the next call."""
    if world.producer is None:
        world.producer = world.store.producer(linger_ms=1000, batch_size=40, delivery_timeout_ms=3_600_000)
        world.sent.clear()
    with contextlib.suppress(KafkaliteError):  # a full queue answers late
        for number in range(4):
            (value,) = world.notes.values(1)
            world.sent.append((value, number % 2, world.producer.send(TOPIC, value, partition=number % 2)))
    with contextlib.suppress(DeliveryError):  # the deliveries raise its causes
        world.producer.flush(timeout=0)
    for value, partition, delivery in world.sent:
        world.notes.acknowledge(partition, delivery.result(timeout=0).offset, value)
    world.sent.clear()


def fill(world: World, *, prepared: bool) -> None:
    """Append until the next record of `ROOM` bytes does not fit, whether or not the next segment is prepared."""
    world.ensure_open()
    while room(world) >= ROOM + FILLING:
        (value,) = world.notes.values(1, FILLING)
        done = world.topic.append(value, partition=2)
        world.notes.acknowledge(2, done.offset, value)
        if prepared:
            world.tasks.run()
    if not prepared:
        world.tasks.forget()


def room(world: World) -> int:
    """What is left of the segment in use."""
    positions = engine_of(world.store).index.positions()
    return positions.segment_size - (positions.tail & BYTE_MASK)


def roll(world: World) -> None:
    (value,) = world.notes.values(1, 2 * ROOM)
    done = world.topic.append(value, partition=2)
    world.notes.acknowledge(2, done.offset, value)


def prepare_spare(world: World) -> None:
    """The background thread's part of a roll."""
    world.tasks.after(0, engine_of(world.store).allocator.prepare_ahead)
    world.tasks.run()


def fill_scratch(world: World) -> None:
    """Two segments of values that imitate segments, in a topic that is about to be deleted."""
    world.ensure_open()
    scratch = world.store.topic(SCRATCH)
    engine = engine_of(world.store)
    last = (engine.positions().tail >> NUMBER_SHIFT) + 2
    while engine.positions().tail >> NUMBER_SHIFT < last:
        world.notes.commits.append([value := imitation(world.store, TOPIC, FILLING)])
        scratch.append(value)
    fill(world, prepared=False)


def reuse(world: World) -> None:
    """Free those segments, and begin the next one in their space."""
    if SCRATCH in world.store.topics():
        world.store.delete_topic(SCRATCH)
    cleaner_of(engine_of(world.store)).clean()
    roll(world)


def small_batches(world: World) -> None:
    """A new key in both partitions, between records of another key. Some batches are merged already."""
    world.ensure_open()
    topic = world.store.topic(EVENTS, partitions=2, key_index=True)
    notes = world.notes
    notes.doomed = []
    for number, partition in enumerate((0, 0, 0, 0, 0, 1, 1)):
        (value,) = notes.values(1)
        notes.doomed += [value] if number % 2 else []
        done = topic.append(value, key=notes.doomed[0] if number % 2 else b"kept", partition=partition)
        notes.acknowledge(partition, done.offset, value, EVENTS)
        if number == 2:
            world.store.compact()


def merge(world: World) -> None:
    world.store.compact()


def delete_key(world: World) -> None:
    with world.notes.deletion(world.notes.doomed):
        world.store.topic(EVENTS).delete_key(world.notes.doomed[0])


def flush(world: World) -> None:
    append(world)
    world.store.flush()


def flush_later(world: World) -> None:
    """The flush that is due when the interval is over."""
    append(world)
    world.tasks.run()


def change_durability(world: World) -> None:
    """To another level, with records in between."""
    for level in ("interval", "commit", world.durability):
        world.store.alter(durability=level)
        append(world)


def create_topic(world: World) -> None:
    name = f"topic-{len(world.notes.topics)}"
    with world.notes.change(name, (1000, 2)):
        world.store.topic(name, partitions=2, retention_ms=1000)


def alter_topic(world: World) -> None:
    """A setting and a partition more, both or neither."""
    name = min(world.notes.topics)
    topic = world.store.topic(name)
    count = topic.partition_count + 1
    with world.notes.change(name, (1000 + count, count)):
        topic.alter(retention_ms=1000 + count, partitions=count)


def a_topic(world: World) -> None:
    world.ensure_open()
    if not any(known != {"absent"} for known in world.notes.topics.values()):
        create_topic(world)


def delete_topic(world: World) -> None:
    present = sorted(name for name in world.notes.topics if name in world.store.topics())
    if not present:  # it went, though the answer was an error
        return
    with world.notes.change(present[0], "absent"):
        world.store.delete_topic(present[0])


def a_topic_to_delete(world: World) -> None:
    world.ensure_open()
    if not any(name in world.store.topics() for name in world.notes.topics):
        create_topic(world)


def close(world: World) -> None:
    """Close; where it failed, the process continues and opens the store again."""
    if world._store is not None:
        append(world)
        world.close()


def open_closed(world: World) -> None:
    world.ensure_open()
    append(world)


def closed(world: World) -> None:
    world.ensure_open()
    world.close()


def crashed(world: World) -> None:
    """A process was killed, and left frames that nobody flushed."""
    world.ensure_open()
    append_over_partitions(world)
    world.crash()


def nothing(world: World) -> None:
    """No store yet."""
    if world._store is not None:
        world.crash()
    world.begin()


WORKS = (
    Work("append", append),
    Work("append conditionally", append_conditionally),
    Work("append over partitions", append_over_partitions),
    Work("append queued", append_queued),
    Work("send", send),
    Work("roll", roll, lambda world: fill(world, prepared=True)),
    Work("roll unprepared", roll, lambda world: fill(world, prepared=False)),
    Work("prepare", prepare_spare, lambda world: fill(world, prepared=False)),
    Work("reuse", reuse, fill_scratch, levels=("commit", "none")),
    Work("merge", merge, small_batches, levels=("commit", "none")),
    Work("delete key", delete_key, small_batches, levels=("commit", "none")),
    Work("flush", flush),
    Work("flush later", flush_later, levels=("interval",)),
    Work("change durability", change_durability),
    Work("create topic", create_topic),
    Work("alter topic", alter_topic, a_topic),
    Work("delete topic", delete_topic, a_topic_to_delete),
    Work("close", close),
    Work("open closed", open_closed, closed),
    Work("open crashed", open_closed, crashed),
    Work("create", open_closed, nothing),
)


CASES = [(work, level) for work in WORKS for level in work.levels]
"""Every operation under every level at which it is another one."""
