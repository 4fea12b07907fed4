"""Requests about settings and cluster administration, for any broker, and the responses of Apache Kafka.

`python -m tests.kit.settings_script [HOST:PORT]` records Kafka's responses again, in `settings_script.json`. Each part
of the script yields pairs of a label and an outcome. Error messages, documentation and names are not recorded.
"""

import json
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from kafkalite.formats.records import compression
from kafkalite.network.protocol.apis import APIS
from kafkalite.system import clock
from tests.kit import v2_batches
from tests.kit.apache_kafka import apache_kafka
from tests.kit.differential.constants import RETRIABLE_CODES, TRANSACTION_COORDINATOR
from tests.kit.differential.probe import APIS_BY_NAME
from tests.kit.wire_client import WireClient, batch_bytes

VERSION = "4.3.2"
RECORDED = Path(__file__).with_suffix(".json")
HOUR = 3_600_000

# Kafka's types of resources that have settings.
TOPIC = 2
BROKER = 4
LOGGER = 8
METRICS = 16
GROUP = 32

# The operations of IncrementalAlterConfigs.
SET = 0
DELETE = 1
APPEND = 2
SUBTRACT = 3

# The sources of a value that was set for one topic or one group.
TOPIC_SOURCE = 1
GROUP_SOURCE = 8

NUMERIC_TYPES = (3, 5, 6)
"""Kafka's codes for settings of the types INT, LONG and DOUBLE."""

# The tables of values that are tried for each setting.
NUMBERS = (
    -(2**63), -131_073, -131_072, -3, -2, -1, 0, 1, 2, 3, 4, 9, 10, 11, 17, 18, 22, 23, 99, 100, 4000, 4001, 4999, 5000,
    14_999, 15_000, 15_001, 44_999, 45_000, 60_000, 60_001, 2**20 - 1, 2**20, 2**31 - 9, 2**31 - 8, 2**31 - 1, 2**31,
    2**63 - 1, 2**63,
)  # fmt: skip
UNUSUAL_NUMBERS = ("", " 5 ", "+5", "1_0", "0.5", "1e-1", "true")
WORDS = (
    *UNUSUAL_NUMBERS, "FALSE", "x", "compact", "delete, compact", "compact,compact",
    "compact,", "gzip", "snappy", "lz4", "zstd", "uncompressed", "GZIP", "producer", " producer ", "LogAppendTime", "*",
    "0:1,1:1", "0:1,*", "0:", "earliest", "latest", "LATEST", "by_duration", "by_duration:PT1H", "by_duration:P2DT3.5S",
    "by_duration:-PT1H", "by_duration:P1M", "by_duration:P", "read_committed", "read_uncommitted",
)  # fmt: skip

Outcomes = Iterator[tuple[str, Any]]


class Setting(NamedTuple):
    """A setting as DescribeConfigs returns it. The recording has these fields as an array, in this order."""

    value: str | None
    source: int
    config_type: int
    is_read_only: bool
    is_sensitive: bool
    documentation: str | None
    synonyms: list[list[Any]]


def _build(struct_class: Any, value: Any) -> Any:
    """Build a request, or a part of one, from plain data. A dictionary becomes an instance of `struct_class`."""
    if isinstance(value, list):
        return [_build(struct_class, element) for element in value]
    if not isinstance(value, dict):
        return value
    fields = {name: _build(_element_class(struct_class, name), data) for name, data in value.items()}
    return struct_class(**fields)


def _element_class(struct_class: Any, field_name: str) -> Any:
    """Return the class of an array field's elements, by the last dotted name before a `]` in its annotation."""
    annotation = str(struct_class.__annotations__[field_name])
    before_bracket, _, _ = annotation.partition("]")
    _, _, class_name = before_bracket.rpartition(".")
    return vars(sys.modules[struct_class.__module__]).get(class_name)


class Script:
    """Sends the requests to one broker. With `is_trial`, the broker only validates a change.

    Kafka applies a change shortly after its response, so a read waits for `propagation_s` first.
    """

    def __init__(self, client: WireClient, propagation_s: float = 0) -> None:
        self._client = client
        self._propagation_s = propagation_s
        self._broker_id = self.call("DescribeCluster").brokers[0].broker_id

    def call(self, name_or_key: str | int, version: int | None = None, /, **fields: Any) -> Any:
        """Send a request of an API, with its fields as plain data, and return the response."""
        api = APIS_BY_NAME[name_or_key] if isinstance(name_or_key, str) else APIS[name_or_key]
        if api is APIS_BY_NAME["DescribeCluster"]:
            fields = {"include_cluster_authorized_operations": False}
        return self._client.call(api, _build(api.request, fields), version)

    def wait_for_propagation(self) -> None:
        if self._propagation_s:
            time.sleep(self._propagation_s)

    def create(self, name: str, *configs: tuple[str, str | None], is_trial: bool = False) -> Any:
        """Try to create a topic, and return its entry in the response."""
        entries = [{"name": key, "value": value} for key, value in configs]
        topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": entries}
        return self.call("CreateTopics", topics=[topic], timeout_ms=60_000, validate_only=is_trial).topics[0]

    def topic(self, *configs: tuple[str, str]) -> str:
        """Create a topic with these settings, and return its random name."""
        name = uuid.uuid4().hex
        assert self.create(name, *configs).error_code == 0
        self.wait_for_propagation()
        return name

    def alter(self, kind: int, name: str, *changes: tuple[str, int, str | None], is_trial: bool = False) -> int:
        """Apply changes, each a setting's name, an operation and a value, to a resource. Return the error code."""
        configs = [{"name": key, "config_operation": operation, "value": value} for key, operation, value in changes]
        resource = {"resource_type": kind, "resource_name": name, "configs": configs}
        response = self.call("IncrementalAlterConfigs", resources=[resource], validate_only=is_trial)
        return int(response.responses[0].error_code)

    def replace(self, kind: int, name: str, *configs: tuple[str, str | None], is_trial: bool = False) -> int:
        """Replace all settings of a resource, and return the error code."""
        entries = [{"name": key, "value": value} for key, value in configs]
        resource = {"resource_type": kind, "resource_name": name, "configs": entries}
        response = self.call("AlterConfigs", resources=[resource], validate_only=is_trial)
        return int(response.responses[0].error_code)

    def describe(self, kind: int, name: str, keys: list[str] | None = None) -> Any:
        """Return an error code, or each `Setting` of a resource by its name."""
        self.wait_for_propagation()
        resource = {"resource_type": kind, "resource_name": name, "configuration_keys": keys}
        (result,) = self.call("DescribeConfigs", resources=[resource], include_synonyms=True).results
        if result.error_code:
            return result.error_code

        return {
            config.name: Setting(
                config.value,
                config.config_source,
                config.config_type,
                config.read_only,
                config.is_sensitive,
                config.documentation,
                [[synonym.name, synonym.value, synonym.source] for synonym in config.synonyms],
            )
            for config in sorted(result.configs, key=lambda config: config.name)
        }

    def overrides(self, kind: int, name: str) -> Any:
        """Return the settings that were set for this topic or group itself."""
        settings = self.describe(kind, name)
        return {key: setting for key, setting in settings.items() if setting.source in (TOPIC_SOURCE, GROUP_SOURCE)}

    def is_listed(self, kind: int, name: str) -> list[bool]:
        """Return whether a resource is listed among those of its type, among all resources, and among the brokers."""
        answers = []
        for types in ([kind], [], [BROKER]):
            resources = self.call("ListConfigResources", resource_types=types).config_resources
            listing = [(resource.resource_type, resource.resource_name) for resource in resources]
            answers.append((kind, name) in listing)
        return answers

    def produce(self, topic: str, *offsets_ms: int | None, acks: int = -1, value: bytes = b"x", codec: int = 0) -> int:
        """Produce a batch with timestamps relative to now, where `None` means no timestamp. Return the error code."""
        timestamps = [-1 if offset_ms is None else clock.now_ms() + offset_ms for offset_ms in offsets_ms]
        batch = v2_batches.encode(
            [value] * len(timestamps),
            base_timestamp=timestamps[0],
            timestamp_deltas=[timestamp - timestamps[0] for timestamp in timestamps],
            codec=codec,
        )

        data = {"name": topic, "partition_data": [{"index": 0, "records": batch_bytes(batch.fields, batch.payload)}]}
        response = self.call("Produce", 11, transactional_id=None, acks=acks, timeout_ms=60_000, topic_data=[data])
        return int(response.responses[0].partition_responses[0].error_code)

    # The parts of the script

    def defaults(self) -> Outcomes:
        """Describe each setting of a new topic and of an unused group."""
        for label, kind, name in (("topic", TOPIC, self.topic()), ("group", GROUP, "unused")):
            for key, setting in self.describe(kind, name).items():
                yield f"{label} {key}", setting

    def values(self) -> Outcomes:
        """Find the values that each setting accepts, and the error codes that occur."""
        texts_for_numbers = [*map(str, NUMBERS), *UNUSUAL_NUMBERS]
        texts_for_others = ["0", *WORDS]
        for label, kind, name in (("topic", TOPIC, self.topic()), ("group", GROUP, "unused")):
            for key, setting in self.describe(kind, name).items():
                texts = texts_for_numbers if setting.config_type in NUMERIC_TYPES else texts_for_others
                codes = {text: self.alter(kind, name, (key, SET, text), is_trial=True) for text in texts}
                accepted_texts = "|".join(text for text, code in codes.items() if not code)
                yield f"{label} {key}", [accepted_texts, sorted(set(codes.values()))]

    def broker_types(self) -> Outcomes:
        """Find the type of each setting of the broker."""
        for key, setting in self.describe(BROKER, str(self._broker_id)).items():
            yield key, setting.config_type

    def changes(self) -> Outcomes:
        """Change the settings of a topic and a group, first incrementally, and then by replacing them."""
        topic = self.topic(("segment.ms", " 600000"), ("cleanup.policy", "delete"))
        group = uuid.uuid4().hex

        policy = "cleanup.policy"
        throttled = "leader.replication.throttled.replicas"
        requests: list[tuple[int, list[tuple[str, int, str | None]]]] = [
            (TOPIC, []),
            (TOPIC, [(policy, APPEND, "compact")]),
            (TOPIC, [(policy, APPEND, "compact")]),
            (TOPIC, [(policy, SUBTRACT, "delete")]),
            (TOPIC, [(policy, SUBTRACT, "compact")]),
            (TOPIC, [(policy, DELETE, None), ("segment.ms", DELETE, None)]),
            (TOPIC, [(throttled, APPEND, "0:1,1:1"), ("compression.type", SET, "uncompressed")]),
            (TOPIC, [(throttled, SUBTRACT, "0:1"), ("preallocate", SET, "TRUE")]),
            (TOPIC, [(throttled, DELETE, None), ("preallocate", DELETE, None), ("compression.type", DELETE, "x")]),
            (TOPIC, [("min.cleanable.dirty.ratio", SET, "1e-4"), ("retention.bytes", SET, "-7")]),
            (TOPIC, [("min.cleanable.dirty.ratio", SET, "1"), ("retention.bytes", DELETE, None)]),
            (TOPIC, [("flush.ms", APPEND, "1")]),
            (TOPIC, [("flush.ms", SET, None)]),
            (TOPIC, [("flush.ms", SET, "1"), ("flush.ms", SET, "2")]),
            (TOPIC, [("flush.ms", SET, "1"), ("unknown", SET, "2")]),
            (TOPIC, [("flush_ms", SET, "1")]),
            (TOPIC, [("unknown", DELETE, None)]),
            (TOPIC, [("unknown", APPEND, "1")]),
            (TOPIC, [("message.format.version", SET, "3.0")]),
            (TOPIC, [("min.compaction.lag.ms", SET, "9"), ("max.compaction.lag.ms", SET, "8")]),
            (GROUP, [("share.auto.offset.reset", SET, "earliest"), ("consumer.session.timeout.ms", SET, "45000")]),
            (GROUP, [("share.auto.offset.reset", APPEND, "latest")]),
            (GROUP, [("share.auto.offset.reset", DELETE, None), ("unknown", SET, "1")]),
            (GROUP, [("share.auto.offset.reset", DELETE, None), ("streams.num.standby.replicas", SET, "1")]),
        ]
        for number, (kind, changes) in enumerate(requests):
            name = topic if kind == TOPIC else group
            trial_code = self.alter(kind, name, *changes, is_trial=True)
            code = self.alter(kind, name, *changes)
            yield f"{number} {changes}", [trial_code, code, self.overrides(kind, name)]

        for kind, name, key in ((TOPIC, topic, "flush.ms"), (GROUP, group, "share.delivery.count.limit")):
            trial_code = self.replace(kind, name, (key, "3"), is_trial=True)
            yield f"trial {key}", [trial_code, self.overrides(kind, name)]
            yield f"listed {key}", self.is_listed(kind, name)

            for configs in ([(key, "3")], [(key, None)], [(key, "4"), (key, "5")], [("unknown", "1")], []):
                code = self.replace(kind, name, *configs)
                yield f"replace {kind} {configs}", [code, self.overrides(kind, name)]

            yield f"still listed {key}", self.is_listed(kind, name)
            yield f"no names {key}", self.describe(kind, name, []) == self.describe(kind, name)
            yield f"some names {key}", list(self.describe(kind, name, [key, "unknown"]))

    def resources(self) -> Outcomes:
        """Use unknown and invalid resources, and create topics with settings."""
        for kind, name in (
            (TOPIC, "absent"),
            (TOPIC, "not valid"),
            (TOPIC, ""),
            (GROUP, ""),
            (BROKER, "x"),
            (BROKER, "7"),
        ):
            yield f"{kind} {name!r}", [self.describe(kind, name), self.alter(kind, name), self.replace(kind, name)]

        # The types 0, 1 and 64 are invalid.
        for kind in (0, 1, 64):
            yield f"type {kind}", [self.alter(kind, "x"), self.replace(kind, "x")]
        for kind in (0, 1, BROKER, LOGGER, METRICS, 64):
            yield f"list {kind}", self.call("ListConfigResources", resource_types=[kind]).error_code

        yield "read-only", self.alter(BROKER, str(self._broker_id), ("transaction.max.timeout.ms", SET, "1000"))
        yield "no broker change", [self.alter(BROKER, name, is_trial=True) for name in ("", str(self._broker_id))]

        cases: list[list[tuple[str, str | None]]] = [
            [("retention.ms", "-1"), ("min.insync.replicas", "2"), ("cleanup.policy", "delete,compact")],
            [("retention.ms", None)],
            [("retention.ms", "1"), ("retention.ms", "2")],
            [("unknown", "1")],
            [("remote.storage.enable", "true")],
            [("min.compaction.lag.ms", "9"), ("max.compaction.lag.ms", "8")],
        ]
        for configs in cases:
            for is_trial in (True, False):
                result = self.create(uuid.uuid4().hex, *configs, is_trial=is_trial)
                overrides = [
                    [config.name, config.value]
                    for config in result.configs or ()
                    if config.config_source == TOPIC_SOURCE
                ]
                yield f"create {configs} {is_trial}", [result.error_code, sorted(overrides)]

    def effects(self) -> Outcomes:
        """Find what the settings make a broker refuse."""
        after = "message.timestamp.after.max.ms"
        before = "message.timestamp.before.max.ms"
        batches = (
            [0],
            [2 * HOUR],
            [-2 * HOUR],
            [0, 2 * HOUR, 0],
            [0, -2 * HOUR],
            [None],
            [None, -2 * HOUR],
            [HOUR // 2],
        )
        for configs in (
            [],
            [(after, str(3 * HOUR))],
            [(after, "60000"), (before, str(HOUR))],
            [(after, "0"), (before, "0"), ("message.timestamp.type", "LogAppendTime")],
        ):
            topic = self.topic(*configs)
            yield f"timestamps {configs}", [self.produce(topic, *offsets_ms) for offsets_ms in batches]

        topic = self.topic(("min.insync.replicas", "2"))
        yield "min.insync.replicas", [self.produce(topic, 0, acks=acks) for acks in (-1, 1)]

        topic = self.topic(("max.decompressed.message.bytes", "1000"))
        for count, size, codec in (
            (1, 900, compression.ZSTD),
            (1, 2000, compression.ZSTD),
            (1, 2000, compression.NONE),
            (5, 900, compression.ZSTD),
        ):
            offsets_ms = [0] * count
            code = self.produce(topic, *offsets_ms, value=bytes(size), codec=codec)
            yield f"decompressed {count, size, codec}", code

        for timeout_ms in (900_000, 900_001):
            yield f"transaction of {timeout_ms}", self._init_producer(timeout_ms)

    def _init_producer(self, timeout_ms: int) -> int:
        """Ask for a transaction timeout, and return the error code once the coordinator is ready."""
        while True:
            response = self.call("InitProducerId", 1, transactional_id="limit", transaction_timeout_ms=timeout_ms)
            if response.error_code not in RETRIABLE_CODES:
                return int(response.error_code)
            # Kafka creates the coordinator's topic when a client first asks for the coordinator.
            self.call("FindCoordinator", 1, key="limit", key_type=TRANSACTION_COORDINATOR)
            self.wait_for_propagation()

    def administration(self) -> Outcomes:
        """Reassign and move partitions, update features, and use delegation tokens."""
        topic = self.topic()
        node = self._broker_id
        for name, index in ((topic, 0), (topic, 1), ("absent", 0)):
            label = f"{name == topic} {index}"
            for replicas in ([node], None, [], [node, node], [node, 7], [7], [-1]):
                topics = [{"name": name, "partitions": [{"partition_index": index, "replicas": replicas}]}]
                response = self.call("AlterPartitionReassignments", topics=topics)
                codes = [response.error_code, response.responses[0].partitions[0].error_code]

                # The label must not depend on the broker's id.
                replica_names = None
                if replicas is not None:
                    replica_names = ["node" if replica == node else replica for replica in replicas]
                yield f"reassign {label} {replica_names}", codes

            response = self.call("ListPartitionReassignments", topics=[{"name": name, "partition_indexes": [index]}])
            yield f"reassignments {label}", [response.error_code, list(response.topics)]

            log_directory = self.call("DescribeLogDirs", topics=None).results[0].log_dir
            for path in (log_directory, "/elsewhere"):
                directory = {"path": path, "topics": [{"name": name, "partitions": [index]}]}
                response = self.call("AlterReplicaLogDirs", dirs=[directory])
                yield f"move {label} {path == '/elsewhere'}", response.results[0].partitions[0].error_code

        for feature, level in (("group.version", 1), ("group.version", 0), ("group.version", 9), ("x", 1), ("x", 0)):
            for version in (1, 2):
                updates = [{"feature": feature, "max_version_level": level}]
                response = self.call("UpdateFeatures", version, feature_updates=updates, validate_only=True)
                results = [[result.feature, result.error_code] for result in response.results]
                yield f"feature {feature} {level} {version}", [response.error_code, results]

        token = self.call("CreateDelegationToken", renewers=[], max_lifetime_ms=-1)
        yield "create token", [token.error_code, token.principal_name, token.token_requester_principal_name]
        yield "token times", [token.issue_timestamp_ms, token.expiry_timestamp_ms, token.max_timestamp_ms]
        for api, period in (
            ("RenewDelegationToken", "renew_period_ms"),
            ("ExpireDelegationToken", "expiry_time_period_ms"),
        ):
            response = self.call(api, hmac=b"x", **{period: 1})
            yield period, [response.error_code, response.expiry_timestamp_ms]
        yield "describe tokens", self.call("DescribeDelegationToken", owners=None).error_code


PARTS = ("defaults", "values", "broker_types", "changes", "resources", "effects", "administration")


def record(address: str) -> None:
    """Write a broker's outcomes, one per line."""
    host, port = address.split(":")
    lines = []
    with WireClient(host, int(port)) as client:
        script = Script(client, propagation_s=0.3)
        for part in PARTS:
            outcomes = getattr(script, part)()
            lines += [json.dumps([part, label, outcome]) for label, outcome in outcomes]
    RECORDED.write_text("[\n" + ",\n".join(lines) + "\n]\n")


if __name__ == "__main__":
    if sys.argv[1:]:
        record(sys.argv[1])
    else:
        with tempfile.TemporaryDirectory() as folder, apache_kafka(Path(folder), 1, version=VERSION) as broker:
            record(broker.bootstrap)
