"""The dead letter topic of a group: it takes the records that cannot be decoded, and those that workers give up."""

from bisect import bisect_left

from kafkalite.errors import ConfigError
from kafkalite.formats.serde import resolve, resolve_key
from kafkalite.local.groups.member import Membership
from kafkalite.local.groups.step import resolved
from kafkalite.local.groups.subscription import Subscription
from kafkalite.local.read.iterators import PartitionReader
from kafkalite.local.share_groups.records import dead_letter
from kafkalite.storage import internal
from kafkalite.storage.commit import Append
from kafkalite.storage.encoder import TopicEncoder
from kafkalite.storage.engine import Engine
from kafkalite.storage.internal import OFFSETS_LOG
from kafkalite.storage.snapshot import Snapshot


class DeadLetters:
    """The dead letter topic, for one member of a group."""

    def __init__(self, engine: Engine, group_id: str, name: str) -> None:
        self._engine = engine
        self._group_id = group_id
        self._encoder = TopicEncoder(engine.topic(name), resolve_key(None), resolve(None), engine.current)

    def send(self, member: Membership, reader: PartitionReader, offset: int, why: str, tries: int) -> None:
        """Append a record of the reader's batch to the dead letter topic, unchanged, and commit its offset with it.

        Raises `FencedMemberError` if the member does not own the partition, `RecordTooLargeError`, `UnknownTopicError`.
        """
        encoder = self._encoder
        self._engine.current(encoder.state)
        assert reader.fetched is not None
        columns = reader.fetched.columns
        source = reader.source.topic.name, reader.log.partition
        letter = dead_letter(encoder, source, columns, bisect_left(columns.offsets, offset), self._group_id, tries, why)
        offsets = {reader.log.log_id: offset + 1}

        def decide(snapshot: Snapshot) -> list[Append]:
            committed = internal.batch_of(member.offset_records(snapshot, offsets))
            return [letter, Append(OFFSETS_LOG, committed)]

        self._engine.decide(decide)
        member.noted(offsets)


def check_dead_letter(engine: Engine, name: str, subscription: Subscription) -> None:
    """Raise `UnknownTopicError` for a topic that does not exist, and `ConfigError` for one that the group reads."""
    engine.topic(name)
    if name in resolved(engine, tuple(subscription.serdes), subscription.patterns):
        raise ConfigError(f"dead_letter={name!r} is a topic that the group itself reads: give another")
