"""What the store keeps of a processor: its position and its state, in the compacted topic `_streams-NAME`.

    key               value
    checkpoint        `Checkpoint`, as JSON
    state:NAME:0 …    the parts of the table `Period.state[NAME]`, as an Arrow IPC stream with zstd

The group `NAME` shows the offsets from which a restart reads. They only serve monitoring and `delete_finished`.
"""

from collections.abc import Mapping
from typing import Any, Final

import msgspec
import pyarrow as pa

from kafkalite import Store, Topic, Transaction
from kafkalite.errors import ConfigError
from kafkalite.runtime import interrupts
from kafkalite.sql import catalog
from kafkalite.sql.event_time import NO_TIME

CHECKPOINT: Final = b"checkpoint"
STATE: Final = b"state:"
PART_BYTES: Final = 512 * 1024
"""The size of one record of a state's table, which any broker accepts."""
TOPIC_SETTINGS: Final = {"partitions": 1, "cleanup_policy": "compact", "delete_retention_ms": 3_600_000}


class Position(msgspec.Struct, omit_defaults=True):
    """How far one partition is processed."""

    topic: str
    partition: int
    first_held: int
    """The offset of the first held record, or else `unread`."""
    unread: int
    """The first offset that was never read. The late records before it were copied."""
    late: list[tuple[int, int]] = []
    """The ranges of offsets between these two whose records belong to open periods, but were late."""
    stream_time_ms: int = NO_TIME
    is_idle: bool = False


class Checkpoint(msgspec.Struct):
    """The progress of a processor, as of a commit."""

    size_ms: int
    topic_ids: dict[str, str]
    next_start_ms: int | None = None
    """The start of the first open period. None before the first call."""
    first_start_ms: int | None = None
    """The argument `start` of the first run. Earlier records are neither processed nor late."""
    positions: list[Position] = []
    part_counts: dict[str, int] = {}
    """The number of records of each table of the state."""
    is_resetting: bool = False


class SavedProgress:
    """Reads and writes a processor's state topic. Take the processor's claim first."""

    def __init__(self, store: Store, name: str) -> None:
        self._topic: Topic[bytes, Any] = catalog.open_or_create(store, f"_streams-{name}", **TOPIC_SETTINGS)
        records = catalog.read_latest(store, self._topic.name)
        self._keys = list(records)

        self.checkpoint: Checkpoint | None = None
        self.state: dict[str, pa.Table] = {}
        self.damage: ConfigError | None = None
        """Set if the topic has records that no processor has written."""
        try:
            if CHECKPOINT in records:
                self.checkpoint = msgspec.json.decode(records[CHECKPOINT], type=Checkpoint)
                for table_name, count in self.checkpoint.part_counts.items():
                    data = b"".join(records[_key_of(table_name, number)] for number in range(count))
                    self.state[table_name] = pa.ipc.open_stream(data).read_all()
        except (msgspec.MsgspecError, KeyError, pa.ArrowException, OSError) as error:
            interrupts.reraise()
            self.damage = ConfigError(
                f"the state of processor {name!r} in topic {self._topic.name!r} cannot be read ({error!r:.200}): "
                "restore that topic, or start over with reset()"
            )

    def send(self, transaction: Transaction, checkpoint: Checkpoint, state: Mapping[str, pa.Table]) -> None:
        """Add a checkpoint to a transaction, with the tables that have changed. This sets its `part_counts`."""
        old_counts = {} if self.checkpoint is None else self.checkpoint.part_counts
        counts = {name: old_counts[name] for name, table in state.items() if table is self.state.get(name)}
        for name in state.keys() - counts.keys():
            data = _serialized(state[name])
            parts = [data[start : start + PART_BYTES] for start in range(0, len(data), PART_BYTES)]
            counts[name] = len(parts)
            for number, part in enumerate(parts):
                transaction.send(self._topic, part, key=_key_of(name, number))

        for name, old_count in old_counts.items():
            for number in range(counts.get(name, 0), old_count):
                transaction.send(self._topic, None, key=_key_of(name, number))

        checkpoint.part_counts = counts
        self.send_checkpoint(transaction, checkpoint)

    def send_checkpoint(self, transaction: Transaction, checkpoint: Checkpoint) -> None:
        """Add only the checkpoint to a transaction. With many partitions, it may exceed the topic's limit."""
        transaction.send_many(self._topic, [msgspec.json.encode(checkpoint)], key=CHECKPOINT, validate=False)

    def send_deletion(self, transaction: Transaction) -> None:
        """Let a transaction delete the checkpoint and the state."""
        keys = list({CHECKPOINT, *self._keys})
        transaction.send_many(self._topic, [None] * len(keys), keys=keys)


def _key_of(name: str, number: int) -> bytes:
    return STATE + f"{name}:{number}".encode()


def _serialized(table: pa.Table) -> bytes:
    sink = pa.BufferOutputStream()
    # Threads would take longer to start than a small table takes to compress.
    options = pa.ipc.IpcWriteOptions(compression="zstd", use_threads=False)
    with pa.ipc.new_stream(sink, table.schema, options=options) as writer:
        writer.write_table(table.combine_chunks())
    data: bytes = sink.getvalue().to_pybytes()
    return data
