"""A topic's settings as Kafka's clients write them: dotted names, and values as text.

`compression.type=uncompressed` is `none` here. Some of Kafka's settings do not apply to a store, such as
`min.insync.replicas`. They are accepted and ignored, since many programs set them when they create a topic.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from kafkalite import config
from kafkalite.config import SETTINGS, Setting

IGNORED: Final = {
    "compression.gzip.level", "compression.lz4.level", "compression.zstd.level", "file.delete.delay.ms",
    "flush.messages", "flush.ms", "follower.replication.throttled.replicas", "index.interval.bytes",
    "leader.replication.throttled.replicas", "local.retention.bytes", "local.retention.ms",
    "message.downconversion.enable", "message.format.version", "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms", "message.timestamp.difference.max.ms", "min.insync.replicas", "preallocate",
    "remote.log.copy.disable", "remote.log.delete.on.disable", "remote.storage.enable", "segment.bytes",
    "segment.index.bytes", "segment.jitter.ms", "segment.ms", "unclean.leader.election.enable",
}  # fmt: skip
"""Kafka's topic settings that do not apply to a store."""
CONFIGURED_SOURCES: Final = {"topic": 1, "server": 4}
DEFAULT_SOURCE: Final = 5
"""Kafka's numbers for the source of a value."""
TYPES: Final[Mapping[Any, int]] = {bool: 1, str: 2, int: 5, float: 6}
"""Kafka's numbers for types."""


class Described(NamedTuple):
    """A setting, as the server describes it to a client."""

    name: str
    value: str
    source: int
    type: int
    documentation: str


def parse(configs: Iterable[tuple[str, str | None]]) -> dict[str, Any]:
    """Parse the settings that a client sent. Null means the default. Raises `ConfigError`."""
    settings: dict[str, Any] = {}
    for name, text in configs:
        if name in IGNORED:
            continue
        row = SETTINGS["topic"].get(name.replace(".", "_"))
        default = "" if row is None else config.as_text(row.default)
        settings |= config.given("topic", {}, {name: default if text is None else config.from_text(name, text)})
    return settings


def described(scope: config.Scope, settings: Mapping[str, Any]) -> list[Described]:
    """Describe all settings of a topic, or of the server."""
    return [_described(row, settings[name]) for name, row in SETTINGS[scope].items()]


def _described(row: Setting, value: Any) -> Described:
    source = DEFAULT_SOURCE if value == row.default else CONFIGURED_SOURCES[row.scope]
    return Described(row.name.replace("_", "."), config.as_text(value), source, TYPES.get(row.type, 2), row.meaning)
