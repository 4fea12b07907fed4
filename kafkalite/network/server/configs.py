"""The settings of topics, groups and brokers as Kafka's clients see them: dotted names, and values as text.

A setting is described by its synonyms: the places that give it a value, of which the first one counts (KIP-226).
"""

from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from kafkalite import config
from kafkalite.config import INT32_MAX, SETTINGS, Scope, Setting
from kafkalite.errors import ConfigError
from kafkalite.network.protocol.apis.describe_configs import DescribeConfigsSynonym as Synonym
from kafkalite.network.server.call import Call
from kafkalite.system.network import host_and_port

TOPIC: Final = 2
BROKER: Final = 4
BROKER_LOGGER: Final = 8
CLIENT_METRICS: Final = 16
GROUP: Final = 32
"""Kafka's resource types."""
TOPIC_SOURCE: Final = 1
BROKER_SOURCE: Final = 4
DEFAULT_SOURCE: Final = 5
GROUP_SOURCE: Final = 8
"""Kafka's numbers for the source of a value."""
BOOLEAN, STRING, INT, SHORT, LONG, DOUBLE, LIST = range(1, 8)
"""Kafka's numbers for types."""

_UNPREFIXED: Final = ("share_auto_offset_reset", "share_isolation_level", "share_renew_acknowledge_enable")
"""The group settings whose default is not a broker setting with the prefix `group.`."""
_STORE_SETTINGS: Final = {
    "log_retention_check_interval_ms": LONG,
    "offsets_retention_minutes": INT,
    "producer_id_expiration_ms": INT,
    "transactional_id_expiration_ms": INT,
}
"""The store's settings that Kafka has as broker settings."""


class DescribedSetting(NamedTuple):
    """A setting, as the server describes it to a client."""

    name: str
    type: int
    documentation: str | None
    synonyms: list[Synonym]
    default: Synonym | None = None
    """The value of a setting without synonyms."""

    @property
    def value(self) -> str | None:
        """The value that applies."""
        return self._effective.value

    @property
    def source(self) -> int:
        """Where that value comes from."""
        return self._effective.source

    @property
    def _effective(self) -> Synonym:
        if self.default and not self.synonyms:
            return self.default
        return self.synonyms[0]


def find_setting(scope: Scope, dotted: str) -> Setting | None:
    """Return the setting with this name in Kafka's spelling, or None."""
    return None if "_" in dotted else SETTINGS[scope].get(dotted.replace(".", "_"))


def parse(scope: Scope, dotted: str, text: str) -> dict[str, Any]:
    """Parse one setting that a client sent. Raises `ConfigError`."""
    if "_" in dotted:
        raise ConfigError(f"unknown setting {dotted[:100]!r}: separate the words with dots")
    if (dotted, text.strip()) == ("compression.type", "none"):
        raise ConfigError("compression.type='none' is not valid for a topic: use 'uncompressed'")
    return config.given(scope, {}, {dotted: text})


def check_group(overrides: Mapping[str, Any], changes: Mapping[str, Any], call: Call) -> None:
    """Raise `ConfigError` if changes of a group's settings exceed the server's limits, or contradict each other."""
    server = call.broker.settings
    for name, value in changes.items():
        # As in Kafka, the lower limit of `share_x` is the server's `group_share_min_x`.
        minimum = "group_" + name.replace("_", "_min_", 1)
        maximum = "group_" + name.replace("_", "_max_", 1)
        if value is not None and minimum in server and not server[minimum] <= value <= server[maximum]:
            raise ConfigError(
                f"{name}={value} is out of range: use {server[minimum]} to {server[maximum]}, or start the server with "
                f"another {minimum} or {maximum}"
            )
    config.check_group(call.broker.group_defaults, overrides, changes)


def describe_topic(overrides: Mapping[str, Any]) -> list[DescribedSetting]:
    """Describe a topic's settings. One that Kafka lacks is listed only if it differs from its default."""
    described = []
    for name, setting in SETTINGS["topic"].items():
        if name in config.FORMAT_SETTINGS:
            # Most topics have them, and MirrorMaker copies what is described to Apache Kafka, which would refuse them.
            continue
        if setting.is_extension and overrides.get(name, setting.default) == setting.default:
            continue
        synonyms = [_synonym(name, overrides[name], TOPIC_SOURCE)] if name in overrides else []
        default = _synonym(setting.broker_name or name, setting.default, DEFAULT_SOURCE)
        if setting.broker_name:
            synonyms.append(default)
        described.append(DescribedSetting(_dotted(name), _type_of(setting), setting.meaning, synonyms, default))
    return described


def describe_group(overrides: Mapping[str, Any], call: Call) -> list[DescribedSetting]:
    """Describe a group's settings."""
    described = []
    for name, setting in SETTINGS["group_config"].items():
        synonyms = [_synonym(name, overrides[name], GROUP_SOURCE)] if name in overrides else []
        broker_name = name if name in _UNPREFIXED else f"group_{name}"
        synonyms += _static(broker_name, call.broker.group_defaults[name], setting.default)
        described.append(DescribedSetting(_dotted(name), _type_of(setting), setting.meaning, synonyms))
    return described


def describe_broker(number: int, call: Call) -> list[DescribedSetting]:
    """Describe the server's settings, the defaults of topics, and the facts that Kafka's tools read as settings."""
    listener = host_and_port(*call.brokers.addresses[number])
    server = {**call.broker.settings, "advertised_listeners": f"{_security_protocol(call)}://{listener}"}
    described = [
        DescribedSetting(
            _dotted(name), _server_type(setting), setting.meaning, _static(name, server[name], setting.default)
        )
        for name, setting in SETTINGS["server"].items()
        if name != "node_id"
    ]

    store = call.broker.engine.settings()
    for name, value_type in _STORE_SETTINGS.items():
        setting = SETTINGS["store"][name]
        value = min(store[name], INT32_MAX) if value_type == INT else store[name]
        described.append(
            DescribedSetting(_dotted(name), value_type, setting.meaning, _static(name, value, setting.default))
        )

    for _, setting in sorted(SETTINGS["topic"].items()):
        if setting.broker_name:
            default = _synonym(setting.broker_name, setting.default, DEFAULT_SOURCE)
            described.append(DescribedSetting(setting.broker_name, _type_of(setting), setting.meaning, [default]))

    replicas = len(call.brokers.addresses)
    for name, value_type, value in (
        ("broker.id", INT, number),
        ("node.id", INT, number),
        ("default.replication.factor", INT, replicas),
        ("offsets.topic.replication.factor", SHORT, replicas),
        ("transaction.state.log.replication.factor", SHORT, replicas),
        ("share.coordinator.state.topic.replication.factor", SHORT, replicas),
        ("delete.topic.enable", BOOLEAN, True),
        ("log.cleaner.enable", BOOLEAN, True),
        ("log.dirs", LIST, call.broker.engine.place.path),
        ("log.retention.hours", INT, -1),
        ("group.coordinator.rebalance.protocols", LIST, "classic,consumer"),
        ("group.consumer.assignors", LIST, "uniform,range"),
        ("remote.log.storage.system.enable", BOOLEAN, False),
        ("transaction.two.phase.commit.enable", BOOLEAN, False),
    ):
        described.append(DescribedSetting(name, value_type, None, [_synonym(name, value, BROKER_SOURCE)]))
    return described


def _security_protocol(call: Call) -> str:
    has_tls = call.stream.transport.get_extra_info("ssl_object") is not None
    protocol = "SSL" if has_tls else "PLAINTEXT"
    if call.broker.store.admin.users():
        return f"SASL_{protocol}"
    return protocol


def _static(name: str, value: Any, default: Any) -> list[Synonym]:
    """Return the synonyms of a setting that is chosen when the server starts."""
    synonyms = []
    if value != default:
        synonyms.append(_synonym(name, value, BROKER_SOURCE))
    if default is not None:
        synonyms.append(_synonym(name, default, DEFAULT_SOURCE))
    return synonyms


def _synonym(name: str, value: Any, source: int) -> Synonym:
    return Synonym(name=_dotted(name), value=config.kafka_text(name, value), source=source)


def _dotted(name: str) -> str:
    return name.replace("_", ".")


def _type_of(setting: Setting) -> int:
    """Return Kafka's number for a setting's type."""
    if setting.type is int:
        return INT if setting.valid[1] <= INT32_MAX else LONG
    if setting.is_list:
        return LIST
    value_types: Mapping[Any, int] = {bool: BOOLEAN, float: DOUBLE}
    return value_types.get(setting.type, STRING)


def _server_type(setting: Setting) -> int:
    """Like `_type_of`, with the exceptions that Kafka has for a broker's settings."""
    if setting.name == "advertised_listeners":
        return LIST
    if setting.type is int and setting.name.startswith("group_"):
        return INT
    return _type_of(setting)
