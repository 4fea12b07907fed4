"""The settings of a topic in any Kafka cluster, with the broker's defaults and documentation.

confluent-kafka cannot ask for documentation (KIP-569), so the request goes over a `ClusterConnection`. The default of a
setting that the topic overrides is its first synonym from another source (KIP-226).
"""

import html
import re
from collections.abc import Callable, Mapping
from functools import cache, partial
from typing import Final

from confluent_kafka.admin import ConfigSource, ResourceType

from kafkalite.config import SETTINGS
from kafkalite.errors import KafkaliteError, StorePermissionError
from kafkalite.model import SettingInfo
from kafkalite.network.client.connection import ClusterConnection
from kafkalite.network.client.failure import KINDS
from kafkalite.network.client.kafka.cluster import KafkaCluster
from kafkalite.network.protocol.apis.describe_configs import (
    DESCRIBE_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
)

VERSION: Final = 3
"""The first version with documentation: Apache Kafka 2.6."""
TOPIC_SOURCE: Final = ConfigSource.DYNAMIC_TOPIC_CONFIG.value
FALLBACKS: Final = {
    "retention.ms": (("log.retention.minutes", 60_000), ("log.retention.hours", 3_600_000)),
    "segment.ms": (("log.roll.hours", 3_600_000),),
    "segment.jitter.ms": (("log.roll.jitter.hours", 3_600_000),),
    "flush.ms": (("log.flush.scheduler.interval.ms", 1),),
}
"""Broker settings that give a default but are not reported as synonyms, by precedence, with their units in ms."""
_TAG: Final = re.compile(r"</?(?:a|b|br|code|em|i|li|p|strong|ul)\b[^>]*>")


def describe_settings(cluster: KafkaCluster, connection: ClusterConnection, topic: str) -> list[SettingInfo]:
    """Describe the settings of a topic. Sensitive ones have no value, and are omitted."""
    resource = DescribeConfigsResource(
        resource_type=ResourceType.TOPIC.value, resource_name=topic, configuration_keys=None
    )
    request = DescribeConfigsRequest(resources=[resource], include_synonyms=True, include_documentation=True)
    (result,) = connection.call_any(DESCRIBE_CONFIGS, request, VERSION).results
    if result.error_code:
        raise KINDS.get(result.error_code, KafkaliteError)(
            f"{cluster.name} returned error {result.error_code} for the settings of topic {topic!r}: "
            f"{result.error_message}"
        )

    broker = cache(partial(_broker_settings, cluster))
    return [_setting_info(setting, broker) for setting in result.configs if not setting.is_sensitive]


def _setting_info(
    setting: DescribeConfigsResourceResult, broker: Callable[[], Mapping[str, str | None]]
) -> SettingInfo:
    """Describe one setting. Only those that a store also has get a default and choices."""
    description = " ".join(html.unescape(_TAG.sub("", setting.documentation or "")).split())
    known = SETTINGS["topic"].get(setting.name.replace(".", "_"))
    if known is None:
        return SettingInfo(setting.name, setting.value or "", None, description, ())
    return SettingInfo(setting.name, setting.value or "", _default(setting, broker), description, known.choices)


def _default(setting: DescribeConfigsResourceResult, broker: Callable[[], Mapping[str, str | None]]) -> str | None:
    """Return the value that a setting has unless the topic overrides it. `broker` looks up the broker's settings."""
    if setting.config_source != TOPIC_SOURCE:
        return setting.value
    for synonym in setting.synonyms:
        if synonym.source != TOPIC_SOURCE:
            return synonym.value
    for name, unit_ms in FALLBACKS.get(setting.name, ()):
        if (value := broker().get(name)) is not None:
            return str(max(-1, int(value) * unit_ms))
    return None


def _broker_settings(cluster: KafkaCluster) -> dict[str, str | None]:
    """Return the settings of one broker, or none if the user is not authorized to see them."""
    node_id = min(cluster.node_ids())
    try:
        entries = cluster.configs("settings of a broker", ResourceType.BROKER, str(node_id))
    except StorePermissionError:
        return {}
    return {name: entry.value for name, entry in entries.items()}
