"""All settings, with their scope, type, default, valid values and description.

Names are Kafka's with `_` instead of `.`, in Kafka's units; `config={"linger.ms": 5}` accepts the dotted form. The
settings reference page is generated from `SETTINGS`.

A *setting scope* is what a setting applies to: "group" is one member of a consumer group, "group_config" is what is
stored for a whole group, and "cluster" is a `kafka://` connection. *Overrides* are the settings that were set
explicitly.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType, NoneType, UnionType
from typing import Any, Final, Literal, NamedTuple, TypedDict, get_args

from kafkalite.errors import ConfigError
from kafkalite.model import SettingInfo
from kafkalite.runtime.scalars import plain

Scope = Literal["store", "topic", "producer", "group", "group_config", "server", "cluster"]
RecordedFormat = Literal["bytes", "str", "int", "uuid", "json", "msgpack"]

KIB: Final = 1024
MIB: Final = 1024 * KIB
GIB: Final = 1024 * MIB
SMALL_BATCH_BYTES: Final = 64 * KIB
"""The `batch_size` on a connection, with very many partitions, and where the store or the topic has tight limits."""
INT32_MAX: Final = 2**31 - 1
MAX_DELAY_MS: Final = 365 * 24 * 3_600_000
INT64_MAX: Final = 2**63 - 1
ASSIGNORS: Final = ("range", "roundrobin", "sticky", "cooperative-sticky")
MAX_RECORD_BYTES: Final = GIB // 2
"""The maximum size of a record, even if `max_message_bytes` allows more."""
DURATION: Final = r"by_duration:(?i:P(?=.)(?:(\d+)D)?(?:T(?=.)(?:(\d+)H)?(?:(\d+)M)?(?:(\d+(?:\.\d{0,9})?)S)?)?)"
"""A start position in ISO 8601's days, hours, minutes and seconds (KIP-1106)."""
_REPLICAS: Final = r"\*|(\d+:\d+(,\d+:\d+)*)?"
"""Matches Kafka's lists of throttled replicas: `*`, or pairs of a partition and a broker."""
MAX_AWAITED_GROUPS: Final = 100
"""How many groups the topic setting `delete_finished` may list."""
_MAX_GROUP_ID_BYTES: Final = 249
_AWAITED_GROUP: Final = r"(?!\s|(?i:true|false|on|off|yes|no|0|1)\Z)[^,\0\ud800-\udfff]+(?<!\s)"
"""Matches a group id that does not look like a bool, and has no comma, NUL, surrogate or surrounding space."""
NO_EFFECT: Final = "Stored for compatibility with Kafka; it has no effect."


class Setting(NamedTuple):
    """One setting. `valid` is a tuple of choices, or (minimum, maximum) for a number. The name includes the unit."""

    scope: Scope
    name: str
    type: type | UnionType
    default: Any
    valid: tuple[Any, ...]
    meaning: str
    pattern: str | None = None
    """A regular expression for the strings that are valid besides the choices."""
    is_list: bool = False
    """Whether the value is a comma-separated list."""

    # Only for topic settings
    broker_name: str | None = None
    """The broker setting that is its default in Kafka. A server describes it as a synonym (KIP-226)."""
    is_append_rule: bool = False
    """Whether `storage.append_rules` applies it. Appends skip those rules unless the topic sets one."""
    is_public: bool = False
    """Whether a server shows it without DESCRIBE_CONFIGS, because a client needs it to append, read or retry."""
    is_extension: bool = False
    """Whether Kafka lacks it. Apache Kafka supports only its default, which a server does not describe."""

    @property
    def has_effect(self) -> bool:
        """False for a setting that exists only for Kafka's clients and tools."""
        return self.meaning != NO_EFFECT

    @property
    def type_name(self) -> str:
        """The type in words, such as "str or None"."""
        kinds = get_args(self.type) or (self.type,)
        return " or ".join(_TYPE_NAMES.get(kind) or kind.__name__ for kind in kinds)

    @property
    def choices(self) -> tuple[str, ...]:
        """The values of an enumeration or a boolean, as Kafka spells them."""
        if self.type in (int, float) or self.pattern:
            return ()
        values = self.valid
        if not values and self.type is bool:
            values = (False, True)

        # Two values can have the same spelling, as "none" and "uncompressed" do.
        spellings = [kafka_text(self.name, value) for value in values]
        return tuple(dict.fromkeys(spellings))

    def check(self, value: Any) -> Any:
        """Convert a value to the setting's type; raise `ConfigError` if it is invalid."""
        if self.name.endswith("_location"):
            # These are the paths of TLS files. A private key that is passed instead must not appear in any message.
            refuse_pem(self.name, value)
        value = self._convert(plain(value))

        if self.type in (int, float):
            minimum, maximum = self.valid
            # A default of -1 means "no limit", and is valid even if the smallest limit is larger.
            is_unlimited = value == -1 and self.default == -1
            if not minimum <= value <= maximum and not is_unlimited:
                raise ConfigError(f"{self.name}={value!r} is out of range: use {minimum} to {maximum}")
        elif self.valid and value not in self.valid:
            matches_pattern = self.pattern and re.fullmatch(self.pattern, value)
            if not matches_pattern:
                choices = ", ".join(map(repr, self.valid))
                raise ConfigError(f"{self.name}={value!r} is not valid: use one of {choices}")
        return value

    def _convert(self, value: Any) -> Any:
        """Return a value in the setting's type. Text is parsed, because Kafka's clients send every value as text."""
        if self.name == "delete_finished" and isinstance(value, str | list | tuple):
            # This setting is a bool, or the groups that must finish a record before it is removed. A list of groups is
            # stored as comma-separated text, which the check against the declared type below would reject.
            return _awaited_groups(value)
        if isinstance(value, str):
            value = self._parse(value)

        # In Python a bool is an int, but it is not a valid number here.
        if self.type in (int, float) and isinstance(value, bool):
            raise self._type_error(value)
        if self.type is float and isinstance(value, int):
            return float(value)
        if not isinstance(value, self.type):
            raise self._type_error(value)
        return value

    def _parse(self, text: str) -> Any:
        """Return the bool or number that a text spells, if the setting has that type. Otherwise return the text."""
        if self.scope in ("topic", "group_config"):
            text = ",".join(items(text)) if self.is_list else text.strip()

        if self.type is bool and text.lower() in ("true", "false"):
            return text.lower() == "true"

        # Python would accept "1_000", which is not a number for Kafka.
        if self.type in (int, float) and "_" not in text:
            try:
                return int(text) if self.type is int else float(text)
            except ValueError:
                pass
        return text

    def _type_error(self, value: Any) -> ConfigError:
        value_text = "…" if self.name.endswith("_password") else repr(value)
        unit = "; the unit is milliseconds" if self.name.endswith("_ms") else ""
        return ConfigError(
            f"{self.name}={value_text} has the wrong type: pass {self.type_name}, not {type(value).__name__}{unit}"
        )


_TYPE_NAMES: Final[Mapping[Any, str]] = {NoneType: "None", Callable: "function", object: "Topic"}
"""The names of types for `Setting.type_name`. `object` stands for a topic, because this module must not import
`Topic`.
"""


def _awaited_groups(value: Sequence[Any]) -> bool | str:
    """Return `delete_finished` as it is stored: a bool, or sorted group ids with commas between them."""
    group_ids = value
    if isinstance(value, str):
        # Kafka's APPEND operation adds to the text of a bool, as in "false,billing". Group ids then replace the bool.
        # If there are only bools, the last one counts, after `items` has dropped the repeated ones.
        group_ids = [entry for entry in items(value) if entry.lower() not in ("true", "false")]
        if not group_ids:
            booleans = items(value.lower())
            return bool(booleans) and booleans[-1] == "true"

    has_valid_count = 1 <= len(group_ids) <= MAX_AWAITED_GROUPS
    if not has_valid_count or not all(map(_is_valid_awaited_group, group_ids)):
        raise ConfigError(
            f"delete_finished={value!r:.200} is not valid: pass a bool, or 1 to {MAX_AWAITED_GROUPS} group ids of at "
            f"most {_MAX_GROUP_ID_BYTES} bytes, without commas or surrounding spaces, that do not look like a bool"
        )
    return ",".join(sorted(set(group_ids)))


def _is_valid_awaited_group(group_id: object) -> bool:
    if not isinstance(group_id, str) or not re.fullmatch(_AWAITED_GROUP, group_id):
        return False
    return len(group_id.encode()) <= _MAX_GROUP_ID_BYTES


def refuse_pem(name: str, path: object) -> None:
    """Raise `ConfigError` if a path is the contents of a PEM file, which a later error would quote."""
    if "-----BEGIN" in str(path):
        raise ConfigError(f"{name} takes the path of a file, not its contents")


def _limits(protocol: str, name: str, minimum: int, maximum: int) -> list[Setting]:
    """Return the two server settings that limit a group's setting. `minimum` and `maximum` are their defaults.

    `protocol` is "consumer" or "share", and `name` is the rest of the group setting's name.
    """
    dotted_name = f"{protocol}_{name}".replace("_", ".")
    meaning = f"`{dotted_name}` of a group."
    return [
        Setting("server", f"group_{protocol}_min_{name}", int, minimum, (1, INT32_MAX), f"Minimum {meaning}"),
        Setting("server", f"group_{protocol}_max_{name}", int, maximum, (1, INT32_MAX), f"Maximum {meaning}"),
    ]


# fmt: off
_WITH_EFFECT: Final = (
    Setting("store", "durability", str, "commit", ("commit", "interval", "none"),
            "When records reach the disk: before the write is acknowledged (`commit`), within flush_interval_ms "
            "(`interval`), or when the store is closed (`none`)."),
    Setting("store", "flush_interval_ms", int, 1000, (1, 3_600_000),
            "How often the store is flushed to disk if its durability is `interval`."),
    Setting("store", "segment_bytes", int, 64 * MIB, (512 * KIB, GIB),
            "Maximum size of a segment, the unit in which the store allocates and frees disk space. A store's first "
            "segments are smaller. A larger commit gets its own segment."),
    Setting("store", "max_store_bytes", int, -1, (8 * MIB, INT64_MAX),
            "Maximum disk space of all the store's files; -1 is no limit. If retention and compaction free too little "
            "space, appends raise `StoreFullError`. This limit never removes a record that retention would keep."),
    Setting("store", "max_commit_bytes", int, GIB, (MIB, GIB),
            "Maximum size of one atomic commit."),
    Setting("store", "log_retention_check_interval_ms", int, 300_000, (1, INT64_MAX),
            "How often the store removes records that have exceeded their topic's retention."),
    Setting("store", "producer_id_expiration_ms", int, 86_400_000, (1, INT64_MAX),
            "How long the store remembers the idle producer of a Kafka client, to deduplicate retries of its last "
            "batches."),
    Setting("store", "transactional_id_expiration_ms", int, 604_800_000, (1, INT64_MAX),
            "How long the store remembers an unused transactional id."),
    Setting("store", "offsets_retention_minutes", int, -1, (-1, INT32_MAX),
            "How long a consumer group keeps its offsets once it has no members and makes no commits; -1 is forever "
            "(Kafka's default: seven days)."),
    Setting("store", "cleaner_min_live_ratio", float, 0.5, (0.0, 0.9),
            "Minimum fraction of the journal's disk space that holds live data, as opposed to removed records. Below "
            "it, the cleaner moves the remaining batches out of the emptiest segments to free them. 0 disables this."),
    Setting("topic", "retention_ms", int, -1, (-1, INT64_MAX),
            "Records older than this are removed, a batch at a time; -1 keeps all (Kafka's default: seven days).",
            broker_name="log.retention.ms", is_public=True),
    Setting("topic", "retention_bytes", int, -1, (-INT64_MAX - 1, INT64_MAX),
            "How much of each partition is kept, including its key index. The oldest batches are removed as "
            "long as at least this many bytes remain; -1 keeps all.",
            broker_name="log.retention.bytes", is_public=True),
    Setting("topic", "cleanup_policy", str, "delete", ("delete", "compact", "compact,delete", "delete,compact", ""),
            "How records are removed: by age and size (`delete`), when a newer record has the same key (`compact`), in "
            "both ways, or never (the empty string).",
            broker_name="log.cleanup.policy", is_list=True, is_public=True),
    Setting("topic", "min_cleanable_dirty_ratio", float, 0.5, (0.0, 1.0),
            "Fraction of a partition that must be uncompacted before it is compacted again.",
            broker_name="log.cleaner.min.cleanable.ratio"),
    Setting("topic", "min_compaction_lag_ms", int, 0, (0, INT64_MAX),
            "Minimum age of a record before compaction may remove it.",
            broker_name="log.cleaner.min.compaction.lag.ms"),
    Setting("topic", "max_compaction_lag_ms", int, INT64_MAX, (1, INT64_MAX),
            "Age at which a record is compacted regardless of min_cleanable_dirty_ratio.",
            broker_name="log.cleaner.max.compaction.lag.ms"),
    Setting("topic", "delete_retention_ms", int, 86_400_000, (0, INT64_MAX),
            "How long compaction keeps a tombstone: a record with a null value, which deletes its key. Unlike in "
            "Kafka, it also stays until the topic's groups have passed it.",
            broker_name="log.cleaner.delete.retention.ms"),
    Setting("topic", "segment_ms", int, 604_800_000, (1, INT64_MAX),
            "In Kafka, the age at which a topic starts a new segment. kafkalite's topics have no segments of their "
            "own, so the value is ignored, but setting it makes the cleaner check a compacted topic every 15 seconds."),
    Setting("topic", "max_message_bytes", int, MIB, (0, INT32_MAX),
            "Maximum size of one record: key, value, headers and 2 bytes per header. No record can exceed 512 MiB.",
            broker_name="message.max.bytes", is_public=True),
    Setting("topic", "max_decompressed_message_bytes", int, INT32_MAX - 8, (1, INT32_MAX - 8),
            "Maximum size of one record in a Kafka client's compressed batch.",
            broker_name="max.decompressed.message.bytes"),
    Setting("topic", "message_timestamp_type", str, "CreateTime", ("CreateTime", "LogAppendTime"),
            "Whether a record's timestamp is set by the producer (`CreateTime`) or by the store when it appends the "
            "record (`LogAppendTime`), as in KIP-32.",
            broker_name="log.message.timestamp.type", is_public=True),
    Setting("topic", "message_timestamp_after_max_ms", int, 3_600_000, (0, INT64_MAX),
            "How far in the future a record's timestamp may be. In the Python API, the default applies only to a topic "
            "whose records expire by `retention_ms`.",
            broker_name="log.message.timestamp.after.max.ms", is_append_rule=True),
    Setting("topic", "message_timestamp_before_max_ms", int, INT64_MAX, (0, INT64_MAX),
            "How far in the past a record's timestamp may be.",
            broker_name="log.message.timestamp.before.max.ms", is_append_rule=True),
    Setting("topic", "compression_type", str, "producer",
            ("producer", "none", "uncompressed", "gzip", "snappy", "lz4", "zstd"),
            "How batches are stored: as the producer compressed them, or always with this codec. kafkalite's own "
            "producers use zstd in place of gzip, snappy and lz4.", broker_name="compression.type", is_public=True),
    Setting("topic", "compression_gzip_level", int, -1, (-1, 9),
            "The level at which a Kafka client's batches are recompressed with gzip: 1 to 9, or -1 for the default.",
            broker_name="compression.gzip.level"),
    Setting("topic", "compression_lz4_level", int, 9, (1, 17),
            "The level at which a Kafka client's batches are recompressed with lz4.",
            broker_name="compression.lz4.level"),
    Setting("topic", "compression_zstd_level", int, 3, (-131_072, 22),
            "The level at which a Kafka client's batches are recompressed with zstd.",
            broker_name="compression.zstd.level"),
    Setting("topic", "min_insync_replicas", int, 1, (1, INT32_MAX),
            "How many replicas must be in sync for an append to succeed, unless a Kafka client sets acks to 0 or 1.",
            broker_name="min.insync.replicas", is_append_rule=True),
    Setting("topic", "flush_messages", int, INT64_MAX, (1, INT64_MAX),
            "Flush each time a partition has grown by this many records, whatever the store's durability.",
            broker_name="log.flush.interval.messages", is_append_rule=True),
    Setting("topic", "flush_ms", int, INT64_MAX, (0, INT64_MAX),
            "Maximum time until a record is flushed. If the store's durability would flush it later than that, each "
            "append to this topic is flushed.",
            is_append_rule=True),
    Setting("topic", "remote_storage_enable", bool, False, (False,),
            "Whether old records move to remote storage (KIP-405), which kafkalite does not have."),
    Setting("topic", "key_index", bool, False, (),
            "Whether to index the records of each key, for get(), read(key=), delete_key() and expected_key_offset=.",
            is_public=True, is_extension=True),
    Setting("topic", "key_format", str, "bytes", get_args(RecordedFormat),
            "The format of keys, which is taken from `key=` when the topic is created. The command line, SQL and the "
            "console use it to decode keys, and writing, looking up or deleting a key in another format is refused. "
            "`bytes` allows any format.",
            is_public=True, is_extension=True),
    Setting("topic", "value_format", str, "bytes", get_args(RecordedFormat),
            "The format of values, which is taken from `value=` when the topic is created. It works like key_format.",
            is_public=True, is_extension=True),
    Setting("topic", "key_partitioning", str, "auto", ("auto", "strict", "any"),
            "Whether a compacted topic keeps each key in one partition, so that a tombstone reaches the key's value. "
            "`strict` refuses a Kafka client's key in another partition than the Java client would choose, and new "
            "partitions once the topic has records. `any` allows both, as Kafka does. `auto` is strict if the topic "
            "has a key_format or value_format. A compacted topic that kafkalite creates without those gets `strict`. "
            "A topic with key_index is always strict.",
            is_extension=True),
    Setting("topic", "merge_batches", bool, True, (),
            "Whether the cleaner merges small record batches into larger ones, and compresses them with zstd. With "
            "key_index, it also splits the large batches that were written before the topic had its index.",
            is_extension=True),
    Setting("topic", "delete_finished", bool | list, False, (),
            "Whether records are removed once all consumer groups and share groups of the topic have finished them. "
            "With a list of group ids, records are also kept for those groups, even if they have not joined yet. "
            "Mirrors and readers without a group do not count. Nothing is removed while there is no group.",
            is_list=True, is_public=True, is_extension=True),
    Setting("producer", "linger_ms", float, 5.0, (0.0, 3_600_000.0),
            "How long a record waits for others to fill its batch. The default in `kafkalite.aio` is 0.0."),
    Setting("producer", "batch_size", int, 256 * KIB, (0, GIB // 2),
            "Size at which a batch is full and is committed immediately. The default is 65536 over `kafka://`, and in "
            "a store that was opened with a max_store_bytes, or with a segment_bytes or max_commit_bytes below 8 MiB. "
            "It is reduced, but not below 65536, to an eighth of a topic's retention_bytes, and so that a batch for "
            "each of its partitions fits in half of buffer_memory."),
    Setting("producer", "buffer_memory", int, 32 * MIB, (1, 1024 * GIB),
            "Total size of uncommitted records at which send() blocks, for up to max_block_ms. Failed records that "
            "flush() or close() has yet to report are kept only while they fit too."),
    Setting("producer", "max_block_ms", int, 60_000, (0, INT64_MAX),
            "How long a call waits for buffer memory or a store lock."),
    Setting("producer", "delivery_timeout_ms", int, 120_000, (1, INT64_MAX),
            "How long a batch is retried after a retriable failure."),
    Setting("producer", "compression_type", str, "none", ("none", "zstd"),
            "How batches are compressed."),
    Setting("producer", "enable_idempotence", bool, True, (),
            "Accepted for compatibility with Kafka: a retried batch is always appended only once."),
    Setting("producer", "transactional_id", str | None, None, (),
            "A name for the producer's transactions, of 1 to 505 bytes. A new producer with this name fences the old "
            "one (KIP-98)."),
    Setting("producer", "partitioner", str, "murmur2", ("murmur2",),
            "How keys are mapped to partitions: the same way as in Kafka's Java client."),
    Setting("producer", "acks", str | int, "all", ("all", "-1", "1", "0", -1, 1, 0),
            "When the delivery of a record is complete. With `'all'`, -1 or 1, it completes once the record is "
            "committed. With 0, it does not wait for the commit."),
    Setting("producer", "holds_progress", bool, True, (),
            "Whether the groups of this process store their progress only after the producer's earlier sends. Pass "
            "False if those sends are no group's output, such as a sensor's readings, so that a group in the same "
            "process can drain a full store. It has no counterpart in Kafka."),
    Setting("group", "auto_offset_reset", str, "earliest", ("earliest", "latest", "error"),
            "Where a group starts in a partition without a committed offset (Kafka's default is latest), and where it "
            "continues, with a warning, if its next records were removed. With error, it raises instead of "
            "continuing, but unlike in Kafka a new group starts at the earliest offset."),
    Setting("group", "enable_auto_commit", bool, True, (),
            "Whether the offsets of confirmed records are committed automatically. A record is confirmed when the "
            "application requests the next one."),
    Setting("group", "auto_commit_interval_ms", int, 1000, (1, 3_600_000),
            "Maximum time between automatic commits."),
    Setting("group", "isolation_level", str, "read_committed", ("read_committed", "read_uncommitted"),
            "Whether records of open and aborted transactions are hidden."),
    Setting("group", "partition_assignment_strategy", str | Callable, "cooperative-sticky", (),
            "The assignor: `'range'`, `'roundrobin'`, `'sticky'`, `'cooperative-sticky'`, or a function. If "
            "members name different ones, the group uses the most common, except with Kafka's classic protocol."),
    Setting("group", "group_protocol", str | None, None, (None, "consumer", "classic"),
            "The rebalance protocol over `kafka://`. None uses `consumer` (KIP-848) if the broker offers it, which is "
            "also the protocol of a local store."),
    Setting("group", "group_instance_id", str | None, None, (),
            "An id that survives restarts, so that the member keeps its partitions (static membership, KIP-345)."),
    Setting("group", "client_id", str, "kafkalite", (),
            "The application's name, used as the prefix of member ids."),
    Setting("group", "session_timeout_ms", int, 45_000, (1, INT64_MAX >> 24),
            "How long a stopped process, or an absent static member, keeps its partitions."),
    Setting("group", "max_poll_interval_ms", int, -1, (1, INT32_MAX),
            "How long a member may process in-flight records, or release partitions, before it is removed. -1 means "
            "no limit, or 24 hours over `kafka://` (Kafka's default is 300000)."),
    Setting("group", "max_poll_records", int, 500, (1, 1_000_000),
            "Maximum number of records that poll() returns."),
    Setting("group", "on_error", str, "raise", ("raise", "skip", "dead_letter"),
            "How to handle a record that cannot be deserialized or, in workers, whose handler fails."),
    Setting("group", "dead_letter", str | object | None, None, (),
            "The topic that receives the records that cannot be deserialized or, in workers, whose handler fails. It "
            "implies on_error='dead_letter'."),
    Setting("group_config", "consumer_heartbeat_interval_ms", int, 5000, (1, INT32_MAX),
            "How often clients with `group.protocol=consumer` send heartbeats."),
    Setting("group_config", "consumer_session_timeout_ms", int, 45_000, (1, INT32_MAX),
            "How long a client with `group.protocol=consumer` may miss heartbeats before its partitions are "
            "reassigned."),
    Setting("group_config", "share_auto_offset_reset", str, "earliest", ("earliest", "latest", "by_duration:PT1H"),
            "Where a share group starts in a topic that is new to it (Kafka's default is latest).", pattern=DURATION),
    Setting("group_config", "share_delivery_count_limit", int, 5, (1, 2**15 - 1),
            "How many times a record is delivered before it is archived, which means that it is not delivered again."),
    Setting("group_config", "share_heartbeat_interval_ms", int, 5000, (1, INT32_MAX),
            "How often Kafka clients in a share group send heartbeats."),
    Setting("group_config", "share_isolation_level", str, "read_committed", ("read_committed", "read_uncommitted"),
            "Whether records of open and aborted transactions are hidden from Kafka clients (Kafka's default is "
            "read_uncommitted)."),
    Setting("group_config", "share_partition_max_record_locks", int, 2000, (100, 4000),
            "Maximum number of records of a partition that the group may have delivered and not yet finished. Unless "
            "it is set, the limit of 2,000 applies to ranges of consecutive records instead of single records."),
    Setting("group_config", "share_record_lock_duration_ms", int, 30_000, (1, 3_600_000),
            "How long a member may hold a record before it is redelivered. Unless it is set, it applies only to Kafka "
            "clients."),
    Setting("group_config", "share_renew_acknowledge_enable", bool, True, (),
            "Whether Kafka clients may renew their locks (KIP-1222)."),
    Setting("group_config", "share_session_timeout_ms", int, 45_000, (1, INT32_MAX),
            "How long a Kafka client in a share group may be silent before it is removed."),
    Setting("server", "auto_create_topics_enable", bool, True, (),
            "Whether a topic is created when a Kafka client first requests it."),
    Setting("server", "num_partitions", int, 1, (1, 1_000_000),
            "Number of partitions of an automatically created topic."),
    Setting("server", "node_id", int, 1, (0, INT32_MAX),
            "The broker's id. The hosts of a replicated store choose their own."),
    Setting("server", "advertised_listeners", str | None, None, (),
            "`host:port` at which clients reach the server, if it differs from the listen address."),
    Setting("server", "group_initial_rebalance_delay_ms", int, 0, (0, INT64_MAX >> 24),
            "How long a classic group that was empty waits for further members (Kafka's default is 3000)."),
    Setting("server", "group_share_record_lock_duration_ms", int, 30_000, (1, 3_600_000),
            "How long a Kafka client may hold a share group record before it is redelivered."),
    Setting("server", "group_share_delivery_count_limit", int, 5, (1, 2**15 - 1),
            "How many times a share group delivers a record to Kafka clients before archiving it."),
    Setting("server", "group_consumer_heartbeat_interval_ms", int, 5000, (1, 3_600_000),
            "How often clients with `group.protocol=consumer` send heartbeats. librdkafka must reconnect and log in "
            "within this time. By default, kafkalite's own clients get 1000 over loopback without a login."),
    Setting("server", "group_consumer_session_timeout_ms", int, 45_000, (1, INT64_MAX >> 24),
            "How long a client with `group.protocol=consumer` may miss heartbeats before its partitions are "
            "reassigned."),
    Setting("server", "group_share_heartbeat_interval_ms", int, 5000, (1, INT32_MAX),
            "How often Kafka clients in a share group send heartbeats."),
    Setting("server", "group_share_session_timeout_ms", int, 45_000, (1, INT32_MAX),
            "How long a Kafka client in a share group may be silent before it is removed."),
    Setting("server", "group_min_session_timeout_ms", int, 6000, (1, INT32_MAX),
            "Minimum `session.timeout.ms` of a member of a classic group."),
    Setting("server", "group_max_session_timeout_ms", int, 1_800_000, (1, INT32_MAX),
            "Maximum `session.timeout.ms` of a member of a classic group."),
    *_limits("consumer", "heartbeat_interval_ms", 5000, 15_000),
    *_limits("consumer", "session_timeout_ms", 45_000, 60_000),
    *_limits("share", "delivery_count_limit", 2, 10),
    *_limits("share", "heartbeat_interval_ms", 5000, 15_000),
    *_limits("share", "record_lock_duration_ms", 15_000, 60_000),
    *_limits("share", "session_timeout_ms", 45_000, 60_000),
    Setting("server", "transaction_max_timeout_ms", int, 900_000, (1, INT32_MAX),
            "Maximum `transaction.timeout.ms` of a Kafka client. Flink's exactly-once sink needs 3600000."),
    Setting("server", "max_connections", int, 1000, (1, 1_000_000),
            "Maximum number of concurrent connections. The server allows fewer if its limit of open files (`ulimit "
            "-n`) is low."),
    Setting("server", "connections_max_idle_ms", int, 600_000, (1, INT64_MAX),
            "How long an idle connection is kept open."),
    Setting("server", "connections_max_reauth_ms", int, 0, (0, INT64_MAX),
            "How long a session is valid before the client must reauthenticate (KIP-368). 0 means no limit."),
    Setting("server", "super_users", str, "", (),
            "The users that are exempt from ACLs, separated by semicolons, as in `User:alice;User:bob`."),
    Setting("server", "socket_request_max_bytes", int, 100 * MIB, (KIB, GIB),
            "Maximum size of a request; a client that sends a larger one is disconnected."),
    Setting("cluster", "security_protocol", str, "PLAINTEXT", ("PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"),
            "Whether the connection is encrypted (SSL), and whether the client authenticates (SASL)."),
    Setting("cluster", "sasl_mechanism", str, "SCRAM-SHA-512",
            ("PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"),
            "How the client authenticates (Kafka's default is GSSAPI)."),
    Setting("cluster", "sasl_username", str | None, None, (),
            "The user name, for PLAIN and SCRAM."),
    Setting("cluster", "sasl_password", str | None, None, (),
            "The user's password."),
    Setting("cluster", "ssl_ca_location", str | None, None, (),
            "File with the trusted CA certificates; None uses the system's."),
    Setting("cluster", "ssl_certificate_location", str | None, None, (),
            "File with the client certificate, if the cluster requires one."),
    Setting("cluster", "ssl_key_location", str | None, None, (),
            "File with the private key of the client certificate."),
    Setting("cluster", "ssl_key_password", str | None, None, (),
            "The password of the private key."),
    Setting("cluster", "ssl_endpoint_identification_algorithm", str, "https", ("https", "none"),
            "Whether the server's host name is verified against its certificate."),
    Setting("cluster", "client_id", str, "kafkalite", (),
            "The application's name, in the cluster's logs and quotas."),
    Setting("cluster", "socket_connection_setup_timeout_ms", int, 10_000, (1000, INT32_MAX),
            "How long `connect` waits for the first response."),
)
_WITHOUT_EFFECT: Final = (
    Setting("topic", "file_delete_delay_ms", int, 60_000, (0, INT64_MAX), NO_EFFECT,
            broker_name="log.segment.delete.delay.ms"),
    Setting("topic", "follower_replication_throttled_replicas", str, "", ("", "*", "0:1,1:2"), NO_EFFECT,
            pattern=_REPLICAS, is_list=True),
    Setting("topic", "index_interval_bytes", int, 4096, (0, INT32_MAX), NO_EFFECT,
            broker_name="log.index.interval.bytes"),
    Setting("topic", "leader_replication_throttled_replicas", str, "", ("", "*", "0:1,1:2"), NO_EFFECT,
            pattern=_REPLICAS, is_list=True),
    Setting("topic", "local_retention_bytes", int, -2, (-2, INT64_MAX), NO_EFFECT,
            broker_name="log.local.retention.bytes"),
    Setting("topic", "local_retention_ms", int, -2, (-2, INT64_MAX), NO_EFFECT, broker_name="log.local.retention.ms"),
    Setting("topic", "preallocate", bool, False, (), NO_EFFECT, broker_name="log.preallocate"),
    Setting("topic", "remote_log_copy_disable", bool, False, (), NO_EFFECT),
    Setting("topic", "remote_log_delete_on_disable", bool, False, (), NO_EFFECT),
    Setting("topic", "segment_bytes", int, GIB, (MIB, INT32_MAX), NO_EFFECT, broker_name="log.segment.bytes"),
    Setting("topic", "segment_index_bytes", int, 10 * MIB, (4, INT32_MAX), NO_EFFECT,
            broker_name="log.index.size.max.bytes"),
    Setting("topic", "segment_jitter_ms", int, 0, (0, INT64_MAX), NO_EFFECT),
    Setting("topic", "unclean_leader_election_enable", bool, False, (), NO_EFFECT,
            broker_name="unclean.leader.election.enable"),
    Setting("group_config", "consumer_assignment_interval_ms", int, 1000, (0, 15_000), NO_EFFECT),
    Setting("group_config", "share_assignment_interval_ms", int, 1000, (0, 15_000), NO_EFFECT),
    Setting("group_config", "streams_assignment_interval_ms", int, 1000, (0, 15_000), NO_EFFECT),
    Setting("group_config", "streams_heartbeat_interval_ms", int, 5000, (5000, 15_000), NO_EFFECT),
    Setting("group_config", "streams_initial_rebalance_delay_ms", int, 3000, (0, INT32_MAX), NO_EFFECT),
    Setting("group_config", "streams_num_standby_replicas", int, 0, (0, 2), NO_EFFECT),
    Setting("group_config", "streams_session_timeout_ms", int, 45_000, (45_000, 60_000), NO_EFFECT),
)
"""Kafka's settings that are only validated, stored and described. They are accepted in `config=`, not as keywords."""
# fmt: on


def _rows_of(scope: Scope) -> Mapping[str, Setting]:
    return MappingProxyType(
        {setting.name: setting for setting in _WITH_EFFECT + _WITHOUT_EFFECT if setting.scope == scope}
    )


SETTINGS: Final[Mapping[Scope, Mapping[str, Setting]]] = MappingProxyType(
    {scope: _rows_of(scope) for scope in get_args(Scope)}
)
"""All settings, by scope and name."""
TOPIC_EXTENSIONS: Final = frozenset(name for name, setting in SETTINGS["topic"].items() if setting.is_extension)
"""The topic settings that Kafka does not have."""
FORMAT_SETTINGS: Final = ("key_format", "value_format")


class StoreSettings(TypedDict, total=False):
    """Store settings, accepted by `connect` and `Store.alter`."""

    flush_interval_ms: int
    segment_bytes: int
    max_store_bytes: int
    max_commit_bytes: int
    log_retention_check_interval_ms: int
    producer_id_expiration_ms: int
    transactional_id_expiration_ms: int
    offsets_retention_minutes: int
    cleaner_min_live_ratio: float


class TopicSettings(TypedDict, total=False):
    """Topic settings, accepted by `Store.topic` and `Topic.alter`."""

    retention_ms: int
    retention_bytes: int
    cleanup_policy: Literal["delete", "compact", "compact,delete", "delete,compact", ""]
    min_cleanable_dirty_ratio: float
    min_compaction_lag_ms: int
    max_compaction_lag_ms: int
    delete_retention_ms: int
    segment_ms: int
    max_message_bytes: int
    message_timestamp_type: Literal["CreateTime", "LogAppendTime"]
    compression_type: Literal["producer", "none", "uncompressed", "gzip", "snappy", "lz4", "zstd"]
    key_index: bool
    key_format: RecordedFormat
    value_format: RecordedFormat
    key_partitioning: Literal["auto", "strict", "any"]
    merge_batches: bool
    delete_finished: bool | Sequence[str]
    max_decompressed_message_bytes: int
    message_timestamp_after_max_ms: int
    message_timestamp_before_max_ms: int
    compression_gzip_level: int
    compression_lz4_level: int
    compression_zstd_level: int
    min_insync_replicas: int
    flush_messages: int
    flush_ms: int
    remote_storage_enable: Literal[False]


class ProducerSettings(TypedDict, total=False):
    """Producer settings, accepted by `Store.producer`."""

    linger_ms: float
    batch_size: int
    buffer_memory: int
    max_block_ms: int
    delivery_timeout_ms: int
    compression_type: Literal["none", "zstd"]
    enable_idempotence: bool
    transactional_id: str | None
    partitioner: Literal["murmur2"]
    acks: Literal["all", 0, 1, -1]
    holds_progress: bool


class GroupSettings(TypedDict, total=False):
    """Consumer group member settings, accepted by `Store.consumer_group`."""

    auto_offset_reset: Literal["earliest", "latest", "error"]
    enable_auto_commit: bool
    auto_commit_interval_ms: int
    isolation_level: Literal["read_committed", "read_uncommitted"]
    partition_assignment_strategy: Any
    group_protocol: Literal["consumer", "classic"] | None
    group_instance_id: str | None
    client_id: str
    session_timeout_ms: int
    max_poll_interval_ms: int
    max_poll_records: int
    on_error: Literal["raise", "skip", "dead_letter"]
    dead_letter: Any


class GroupConfigSettings(TypedDict, total=False):
    """The settings that are stored for a group, accepted by `Admin.alter_group`. None restores the default."""

    consumer_heartbeat_interval_ms: int | None
    consumer_session_timeout_ms: int | None
    share_auto_offset_reset: str | None
    share_delivery_count_limit: int | None
    share_heartbeat_interval_ms: int | None
    share_isolation_level: Literal["read_committed", "read_uncommitted"] | None
    share_partition_max_record_locks: int | None
    share_record_lock_duration_ms: int | None
    share_renew_acknowledge_enable: bool | None
    share_session_timeout_ms: int | None


class ServerSettings(TypedDict, total=False):
    """Server settings, accepted by `serve`."""

    auto_create_topics_enable: bool
    num_partitions: int
    node_id: int
    advertised_listeners: str | None
    group_initial_rebalance_delay_ms: int
    group_share_record_lock_duration_ms: int
    group_share_delivery_count_limit: int
    group_consumer_heartbeat_interval_ms: int
    group_consumer_session_timeout_ms: int
    group_share_heartbeat_interval_ms: int
    group_share_session_timeout_ms: int
    group_min_session_timeout_ms: int
    group_max_session_timeout_ms: int
    group_consumer_min_heartbeat_interval_ms: int
    group_consumer_max_heartbeat_interval_ms: int
    group_consumer_min_session_timeout_ms: int
    group_consumer_max_session_timeout_ms: int
    group_share_min_delivery_count_limit: int
    group_share_max_delivery_count_limit: int
    group_share_min_heartbeat_interval_ms: int
    group_share_max_heartbeat_interval_ms: int
    group_share_min_record_lock_duration_ms: int
    group_share_max_record_lock_duration_ms: int
    group_share_min_session_timeout_ms: int
    group_share_max_session_timeout_ms: int
    transaction_max_timeout_ms: int
    max_connections: int
    connections_max_idle_ms: int
    connections_max_reauth_ms: int
    super_users: str
    socket_request_max_bytes: int


ConfigMapping = Mapping[str, str | int | float | bool]
"""Settings under Kafka's dotted names."""


def defaults(scope: Scope) -> dict[str, Any]:
    """Return the default value of every setting in the scope."""
    return {name: setting.default for name, setting in SETTINGS[scope].items()}


def given(scope: Scope, settings: Mapping[str, Any], config: ConfigMapping | None = None) -> dict[str, Any]:
    """Return the settings that a caller has given, as keywords or in `config=`, checked and converted.

    Defaults are not added. An unknown setting raises `ConfigError`, which suggests a similar name.
    """
    values = {name: _find_keyword_row(scope, name).check(value) for name, value in settings.items()}
    for dotted_name, value in _config_items(config):
        name = dotted_name.replace(".", "_")
        if name in values:
            raise ConfigError(f"{dotted_name!r} is given twice, as {name}= and in config=: remove one")
        values[name] = _find_setting(scope, name, dotted_name).check(value)
    return values


def group_changes(settings: Mapping[str, Any], config: Mapping[str, Any] | None) -> dict[str, Any]:
    """Check changes of a group's settings, as `given` does. None returns a setting to its default."""
    for name in settings:
        _find_keyword_row("group_config", name)  # raises ConfigError

    changes: dict[str, Any] = {}
    for spelling, value in [*settings.items(), *_config_items(config)]:
        setting = _find_setting("group_config", spelling.replace(".", "_"), spelling)
        if setting.name in changes:
            raise ConfigError(f"{spelling!r} is given twice: remove one")
        changes[setting.name] = None if value is None else setting.check(value)
    return changes


def resolved(scope: Scope, settings: Mapping[str, Any], config: ConfigMapping | None = None) -> dict[str, Any]:
    """Return the scope's defaults, overridden by the caller's settings."""
    return defaults(scope) | given(scope, settings, config)


def without_login(address: str) -> str:
    """Return an address for an error message: without its parameters, and without what precedes an "@"."""
    scheme_match = re.match(r"\s*[\w+.-]+:[/\\]+", address)
    scheme = scheme_match[0] if scheme_match else ""
    login, _, hosts = address.removeprefix(scheme).rpartition("@")
    if "=" in login:
        # The "@" may be in the value of a parameter, so the text after it may be part of a password.
        return f"{scheme}…"

    hosts_without_parameters = re.sub(r"(?s)([?#;&=\s]).+", r"\1…", hosts)
    login_placeholder = "…@" if login else ""
    return scheme + login_placeholder + hosts_without_parameters


def as_argument(scope: Scope, name: str, value: Any) -> str:
    """Return the Python argument that sets a setting, for an error message."""
    if SETTINGS[scope][name].has_effect:
        return f"{name}={value!r}"
    dotted_name = name.replace("_", ".")
    return f"config={{{dotted_name!r}: {value!r}}}"


def as_text(value: Any) -> str:
    """Format a setting's value as Kafka clients do."""
    if isinstance(value, bool):
        return str(value).lower()
    return "" if value is None else str(value)


def items(text: str) -> list[str]:
    """Split the value of a list setting into its distinct items."""
    if not text.strip():
        return []
    entries = [entry.strip() for entry in text.split(",")]
    return list(dict.fromkeys(entries))


_SPELLINGS: Final = {
    ("compression_type", "uncompressed"): "none",
    ("cleanup_policy", "delete,compact"): "compact,delete",
}
"""The usual spelling of a value, by the setting's name and the other spelling."""


def max_future_ms(settings: Mapping[str, Any]) -> int:
    """Return how far in the future the Python API may set timestamps, in a topic with these settings.

    Retention stops at the first record that has not expired, so a topic with `retention_ms` needs Kafka's default
    limit. Any other topic gets a limit here only if it differs from the default.
    """
    name = "message_timestamp_after_max_ms"
    limit_ms: int = settings[name]
    is_set = limit_ms != SETTINGS["topic"][name].default
    expires = settings["retention_ms"] >= 0 and "delete" in settings["cleanup_policy"]
    if settings["message_timestamp_type"] == "CreateTime" and (is_set or expires):
        return limit_ms
    return INT64_MAX


def normalized(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return topic settings with one spelling for each value. They are stored, and described, as written."""
    normalized_settings = dict(settings)
    for name, value in settings.items():
        if isinstance(value, str):
            normalized_settings[name] = _SPELLINGS.get((name, value), value)
    return normalized_settings


def kafka_text(name: str, value: Any) -> str:
    """Format the value of a topic setting as Apache Kafka spells it."""
    if isinstance(value, float) and 0 < value < 0.001:
        # Java prints numbers below 0.001 with an exponent, and clients compare the values as text.
        return _java_scientific_notation(value)
    if name == "compression_type" and value == "none":
        return "uncompressed"
    return as_text(value)


def _java_scientific_notation(number: float) -> str:
    """Format a small number as Java does: 0.0001 is "1.0E-4"."""
    from decimal import Decimal  # noqa: PLC0415  (slow to import, and rarely needed)

    digits, _, exponent = f"{Decimal(str(number)):E}".partition("E")
    if "." not in digits:
        digits += ".0"
    return f"{digits}E{exponent}"


def describe_topic(overrides: Mapping[str, Any]) -> list[SettingInfo]:
    """Describe all settings of a store's topic, given those that were set explicitly."""
    return [
        SettingInfo(
            name=name.replace("_", "."),
            value=kafka_text(name, overrides.get(name, setting.default)),
            default=kafka_text(name, setting.default),
            description=setting.meaning,
            choices=setting.choices,
        )
        for name, setting in SETTINGS["topic"].items()
    ]


def changed(overrides: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Apply changes to the settings that were set explicitly. None returns a setting to its default."""
    new_overrides = {**overrides, **changes}
    return {name: value for name, value in new_overrides.items() if value is not None}


def group_defaults(server: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of a group that has none of its own, given the server's settings."""
    return {name: server.get(f"group_{name}", default) for name, default in defaults("group_config").items()}


def check_topic(settings: Mapping[str, Any]) -> None:
    """Raise `ConfigError` when settings of a topic contradict each other."""
    effective_settings = defaults("topic") | dict(settings)
    _check_order(effective_settings, "min_compaction_lag_ms", "max_compaction_lag_ms")
    if effective_settings["compression_gzip_level"] == 0:
        # The setting's range of -1 to 9 cannot exclude this one value.
        raise ConfigError("compression_gzip_level=0 is not valid: use 1 to 9, or -1")


def check_group(base: Mapping[str, Any], overrides: Mapping[str, Any], changes: Mapping[str, Any]) -> None:
    """Raise `ConfigError` when changes make a group's settings contradict each other. `base` has the defaults."""
    effective_settings = {**base, **changed(overrides, changes)}
    for protocol in ("consumer", "share"):
        interval_name = f"{protocol}_heartbeat_interval_ms"
        timeout_name = f"{protocol}_session_timeout_ms"
        if interval_name not in changes and timeout_name not in changes:
            continue

        interval_ms = effective_settings[interval_name]
        timeout_ms = effective_settings[timeout_name]
        if interval_ms >= timeout_ms:
            raise ConfigError(f"{interval_name}={interval_ms} is too long: use less than {timeout_name}={timeout_ms}")


def check_server(settings: Mapping[str, Any]) -> None:
    """Raise `ConfigError` when a minimum among the server's settings exceeds its maximum."""
    for name in settings:
        if "_min_" in name:
            _check_order(settings, name, name.replace("_min_", "_max_"))


def _check_order(settings: Mapping[str, Any], minimum_name: str, maximum_name: str) -> None:
    minimum = settings[minimum_name]
    maximum = settings[maximum_name]
    if minimum > maximum:
        raise ConfigError(
            f"{minimum_name}={minimum} is more than {maximum_name}={maximum}: decrease the first, or "
            "increase the second"
        )


def check_assignor(strategy: object) -> None:
    """Raise `ConfigError` unless `partition_assignment_strategy` is a known name or a function."""
    if not isinstance(strategy, str) or strategy in ASSIGNORS:
        return

    hint = _suggestion(strategy.lower().replace("_", "-"), ASSIGNORS)
    if hint is None:
        hint = f"use one of {', '.join(ASSIGNORS)}, or a function of your own"
    raise ConfigError(f"unknown partition_assignment_strategy {strategy!r}: {hint}")


def _suggestion(name: str, valid_names: Sequence[str]) -> str | None:
    """Return a hint with the valid name that is most similar to a wrong one, or None if none is similar."""
    from difflib import get_close_matches  # noqa: PLC0415  (slow to import, and only an error needs it)

    matches = get_close_matches(name, valid_names, n=1)
    if not matches:
        return None
    return f"did you mean {matches[0]!r}?"


def _config_items(config: Any) -> list[tuple[str, Any]]:
    """Return the names and values of a `config=` argument. Raises `ConfigError` if it has the wrong type."""
    if config is None:
        return []
    if not isinstance(config, Mapping) or not all(isinstance(name, str) for name in config):
        raise ConfigError("config= is not valid: pass a mapping of names to values, such as {'linger.ms': 5}")
    return list(config.items())


def _find_keyword_row(scope: Scope, name: str) -> Setting:
    """Return the setting that a keyword argument names. Raises `ConfigError` if it is unknown or has no effect."""
    setting = _find_setting(scope, name)
    if not setting.has_effect:
        dotted_name = name.replace("_", ".")
        raise ConfigError(
            f"the {scope} setting {name}= has no effect in kafkalite: omit it, or pass it by its Kafka name, as "
            f"config={{{dotted_name!r}: …}}"
        )
    return setting


def _find_setting(scope: Scope, name: str, spelling: str | None = None) -> Setting:
    """Return a setting, or raise `ConfigError`. `spelling` is the name as written in `config=`; None for a keyword."""
    settings = SETTINGS[scope]
    if name in settings:
        return settings[name]

    is_keyword = spelling is None
    valid_names = [setting.name for setting in settings.values() if setting.has_effect or not is_keyword]
    candidates = list(valid_names)
    if scope == "topic" and is_keyword:
        # `partitions=` is not a setting, but a misspelling of it arrives here like one.
        candidates.append("partitions")
    if scope == "group" and is_keyword:
        # The callbacks are not settings either. confluent-kafka calls them `on_assign` and `on_revoke`.
        candidates += ["on_assigned", "on_revoked", "on_lost"]
    hint = _suggestion(name, candidates)
    if scope == "store" and name == "timeout":  # `sqlite3.connect` has this argument.
        hint = "omit it, because kafkalite already waits up to 60 s for a lock that another process holds"
    if hint is None:
        hint = f"valid settings: {', '.join(sorted(valid_names))}"

    # A name such as "sasl.password=secret" includes its value by mistake. The message must not repeat that.
    safe_name = re.sub(r"(?s)([\s:=]).+", r"\1…", spelling or name)
    raise ConfigError(f"unknown {scope} setting {safe_name!r}: {hint}")
