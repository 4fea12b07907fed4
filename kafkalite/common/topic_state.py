"""A topic's state, and the rules for its name and its number of partitions.

`storage.catalog` describes the value from which a `TopicState` is built. A remote backend builds the same value.
"""

import re
import weakref
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from itertools import accumulate, chain, pairwise
from typing import Any, Final

from kafkalite import config
from kafkalite.common.shapes import INT64, NATURAL, require
from kafkalite.errors import InvalidPartitionsError, InvalidTopicError, TopicSettingsError, UnknownPartitionError
from kafkalite.model import INTERNAL_TOPICS

MAX_PARTITIONS: Final = 1_000_000
MAX_LISTED_PARTITIONS: Final = 2_000_000
"""The partitions in one result with an entry for each. A few small records can create far more."""
MAX_CACHED_LOG_IDS: Final = 1024
"""The log ids of a topic with more partitions are computed, so that a small record cannot take much memory."""
MAX_CACHED_TOPICS: Final = 4096
"""The number of topics that a process remembers although nothing uses them."""
_APPEND_RULES: Final = frozenset(name for name, row in config.SETTINGS["topic"].items() if row.is_append_rule)
_COMPACTION_TUNING: Final = frozenset(
    ("min_cleanable_dirty_ratio", "min_compaction_lag_ms", "max_compaction_lag_ms", "delete_retention_ms", "segment_ms")
)
_DEFAULTS: Final = config.defaults("topic")
_NAME: Final = re.compile(r"[a-zA-Z0-9._-]{1,249}")


def check_name(name: str) -> None:
    """Raise `InvalidTopicError` unless `name` follows Kafka's rules and is not an internal topic's."""
    if not isinstance(name, str) or not _NAME.fullmatch(name) or name in (".", ".."):
        raise InvalidTopicError(
            f"the topic name {name!r} is not valid: use 1 to 249 of a-z A-Z 0-9 . _ -, and neither '.' nor '..'"
        )
    if name in INTERNAL_TOPICS:
        raise InvalidTopicError(f"the topic name {name!r} is reserved: choose another")


def matching(topics: Sequence[str], patterns: Sequence[str]) -> tuple[str, ...]:
    """Return the topics whose whole name matches one of the patterns."""
    whole = re.compile("|".join(patterns))
    return tuple(name for name in topics if whole.fullmatch(name))


def check_partitions(count: Any) -> int:
    """Return a valid number of partitions; raises `InvalidPartitionsError`."""
    if type(count) is not int or not 1 <= count <= MAX_PARTITIONS:
        raise InvalidPartitionsError(f"partitions={count!r} is not valid: use 1 to {MAX_PARTITIONS}")
    return count


def check_description(name: str, value: Mapping[str, Any]) -> None:
    """Raise `ValueError` unless a topic from a file or a server is valid. This does not cover its settings."""
    check_name(name)
    require("topic id", type(value["id"]) is bytes and len(value["id"]) == 16)
    require("creation time", value["created_ms"], INT64)
    require("extents", value["logs"], [(NATURAL, NATURAL[1:])])
    count = check_partitions(sum(size for _, size in value["logs"]))
    require("log ids", all(sum(one) <= other[0] for one, other in pairwise([*sorted(value["logs"]), [2**32]])))
    require("offsets", (value.get("grown", []), value.get("added_start", 0)), ([[NATURAL]], NATURAL))
    require("earlier partition counts", all(0 < len(ends) <= count for ends in value.get("grown", [])))


class TopicState:
    """A topic's catalog state, one per process. `epoch` is the catalog version that it was validated against."""

    __slots__ = (
        "__weakref__", "added_start_offset", "created_ms", "earlier_end_offsets", "epoch", "extents",
        "has_append_rules", "is_compacted", "is_unchosen", "log_ids", "max_future_ms", "max_record_bytes", "name",
        "overrides", "settings", "topic_id", "was_compacted",
    )  # fmt: skip

    def __init__(self, name: str, value: Mapping[str, Any], epoch: int) -> None:
        self.name = name
        self.topic_id: bytes = value["id"]
        self.created_ms: int = value["created_ms"]
        self.epoch = epoch
        self.was_compacted = False
        """Whether `is_compacted` is true, or ever was in this object. A read can outlast a change of the policy."""
        self.update(value)

    def update(self, value: Mapping[str, Any]) -> None:
        """Update what may change while the topic exists."""
        self.extents: list[list[int]] = value["logs"]
        self.earlier_end_offsets: list[list[int]] = value.get("grown", [])
        """The end offsets of all partitions each time that more were added. A repartition orders records by them."""
        self.added_start_offset: int = value.get("added_start", 0)
        """Where added partitions start: above 0 if a repartition has removed some, so that no offset is reused."""
        self.is_unchosen: bool = value.get("unchosen", False)
        self.overrides: dict[str, Any] = value["settings"]
        settings = _DEFAULTS | config.normalized(self.overrides)
        self.max_record_bytes: int = min(settings["max_message_bytes"], config.MAX_RECORD_BYTES)
        self.max_future_ms = config.max_future_ms(settings)
        self.settings: dict[str, Any] = settings  # after the limits, which an encoder caches for these settings
        self.has_append_rules = not _APPEND_RULES.isdisjoint(self.overrides)
        self.is_compacted: bool = "compact" in self.settings["cleanup_policy"]
        self.was_compacted |= self.is_compacted
        self.log_ids = log_ids_of(self.extents)

    @property
    def tunes_compaction(self) -> bool:
        """Whether it is compacted, and has its own settings for when."""
        return self.is_compacted and not _COMPACTION_TUNING.isdisjoint(self.overrides)

    @property
    def formats(self) -> tuple[str, str]:
        """The recorded formats of keys and of values."""
        return self.settings["key_format"], self.settings["value_format"]

    @property
    def partition_count(self) -> int:
        return len(self.log_ids)

    @property
    def retention_ms(self) -> float:
        """The age at which records are removed, which may be infinite."""
        limit: int = self.settings["retention_ms"]
        return limit if limit >= 0 and "delete" in self.settings["cleanup_policy"] else float("inf")

    def has_log(self, log_id: int) -> bool:
        """Return whether one of the partitions is in this log."""
        return any(first <= log_id < first + count for first, count in self.extents)

    def partitions_to_add(self, partitions: int) -> int:
        """Return how many partitions to add to reach this count; raise `InvalidPartitionsError` if none."""
        has = len(self.log_ids)
        if partitions <= has:
            raise InvalidPartitionsError(
                f"topic {self.name!r} has {has} partitions, and partitions can only be added: pass more than {has}, "
                f"not {partitions}"
            )
        return partitions - has

    def log_id(self, partition: int) -> int:
        """Return the log of a partition; raises `UnknownPartitionError`."""
        if type(partition) is not int or not 0 <= partition < len(self.log_ids):
            raise UnknownPartitionError(
                f"topic {self.name!r} has no partition {partition!r}: use 0 to {len(self.log_ids) - 1}"
            )
        return self.log_ids[partition]


_COPIED: Final = [name for name in TopicState.__slots__ if name not in ("__weakref__", "epoch")]


class TopicStates:
    """The one state of each topic that is in use: a producer keeps the order of records by this object.

    The references have no callbacks, in which Python would ignore a Ctrl-C.
    """

    def __init__(self) -> None:
        self._states: dict[str, weakref.ref[TopicState]] = {}
        self._prune_at = 0

    def get(self, name: str) -> TopicState | None:
        """Return the state that was last kept under this name, if it is still in use."""
        reference = self._states.get(name)
        return None if reference is None else reference()

    def keep(self, found: TopicState) -> TopicState:
        """Update the known state of a topic that was just looked up, and return that."""
        known = self.get(found.name)
        if known is not None and known.topic_id == found.topic_id:
            for name in _COPIED:
                setattr(known, name, getattr(found, name))
            known.epoch = found.epoch  # last: other threads trust a state that has the current epoch
            return known
        if len(self._states) >= self._prune_at:
            for name in self._states.copy():
                if self.get(name) is None:
                    self._states.pop(name, None)
            self._prune_at = 2 * len(self._states) + 16
        self._states[found.name] = weakref.ref(found)
        return found


def log_ids_of(extents: Sequence[Sequence[int]]) -> Sequence[int]:
    """Return the log of each partition, given a topic's extents."""
    ranges = [range(first, first + count) for first, count in extents]
    if len(ranges) == 1:
        return ranges[0]
    return joined if len(joined := _JoinedRanges(ranges)) > MAX_CACHED_LOG_IDS else list(joined)


class _JoinedRanges(Sequence[int]):
    """Several ranges as one sequence."""

    def __init__(self, ranges: list[range]) -> None:
        self._ranges, self._starts = ranges, [0, *accumulate(map(len, ranges))]

    def __len__(self) -> int:
        return self._starts[-1]

    def __iter__(self) -> Iterator[int]:
        return chain.from_iterable(self._ranges)

    def __getitem__(self, place: Any) -> Any:
        if isinstance(place := range(self._starts[-1])[place], range):
            return [self[one] for one in place]
        at = bisect_right(self._starts, place) - 1
        return self._ranges[at][place - self._starts[at]]

    def index(self, value: int, *bounds: int) -> int:
        assert not bounds
        at = [value in one for one in self._ranges].index(True)
        return self._starts[at] + self._ranges[at].index(value)


def require_key_index(topic: TopicState) -> None:
    """Raise `TopicSettingsError` unless the topic has a key index."""
    if not topic.settings["key_index"]:
        raise TopicSettingsError(f"topic {topic.name!r} has no key index: topic.alter(key_index=True) builds it")
