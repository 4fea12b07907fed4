"""Requests about settings and cluster administration, for any broker, and the responses of Apache Kafka.

`python -m tests.kit.settings_script [HOST:PORT]` records Kafka's responses again, in `settings_script.json`. Each part
of the script yields pairs of a label and an outcome. Error messages, documentation and names are not recorded.
"""

import json
import sys
import tempfile
import time
import uuid
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kafkalite.formats.records.checksum import crc32c
from kafkalite.formats.records.envelope import LENGTH_OVERHEAD, MAGIC_V2, PREFIX
from kafkalite.network.protocol.apis import APIS
from kafkalite.system import clock
from tests.kit import v2_batches
from tests.kit.apache_kafka import apache_kafka
from tests.kit.wire_client import WireClient

VERSION = "4.3.2"
RECORDED = Path(__file__).with_suffix(".json")
TOPIC, BROKER, LOGGER, METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)
HOUR = 3_600_000
NUMBERS = (
    -(2**63), -131_073, -131_072, -3, -2, -1, 0, 1, 2, 3, 4, 9, 10, 11, 17, 18, 22, 23, 99, 100, 4000, 4001, 4999, 5000,
    14_999, 15_000, 15_001, 44_999, 45_000, 60_000, 60_001, 2**20 - 1, 2**20, 2**31 - 9, 2**31 - 8, 2**31 - 1, 2**31,
    2**63 - 1, 2**63,
)  # fmt: skip
WORDS = (
    "", " 5 ", "+5", "1_0", "0.5", "1e-1", "true", "FALSE", "x", "compact", "delete, compact", "compact,compact",
    "compact,", "gzip", "snappy", "lz4", "zstd", "uncompressed", "GZIP", "producer", " producer ", "LogAppendTime", "*",
    "0:1,1:1", "0:1,*", "0:", "earliest", "latest", "LATEST", "by_duration", "by_duration:PT1H", "by_duration:P2DT3.5S",
    "by_duration:-PT1H", "by_duration:P1M", "by_duration:P", "read_committed", "read_uncommitted",
)  # fmt: skip
Outcomes = Iterator[tuple[str, Any]]


def built(kind: Any, value: Any) -> Any:
    """Build a request from dictionaries and lists."""
    if isinstance(value, list):
        return [built(kind, one) for one in value]
    if not isinstance(value, dict):
        return value
    module = vars(sys.modules[kind.__module__])
    return kind(**{name: built(_item_type(kind, name, module), one) for name, one in value.items()})


def _item_type(kind: Any, name: str, module: Mapping[str, Any]) -> Any:
    return module.get(str(kind.__annotations__[name]).partition("]")[0].rpartition(".")[2])


class Script:
    """The requests. Kafka applies a change shortly after its response, so a read waits `propagation_s` first."""

    def __init__(self, client: WireClient, propagation_s: float = 0) -> None:
        self._client = client
        self._propagation_s = propagation_s
        self._node = self.call(60).brokers[0].broker_id

    def call(self, key: int, version: int | None = None, /, **fields: Any) -> Any:
        fields = {"include_cluster_authorized_operations": False} if key == 60 else fields
        return self._client.call(APIS[key], built(APIS[key].request, fields), version)

    def wait_for_propagation(self) -> None:
        if self._propagation_s:
            time.sleep(self._propagation_s)

    def create(self, name: str, *configs: tuple[str, str | None], is_trial: bool = False) -> Any:
        entries = [{"name": key, "value": value} for key, value in configs]
        topic = {"name": name, "num_partitions": 1, "replication_factor": 1, "assignments": [], "configs": entries}
        return self.call(19, topics=[topic], timeout_ms=60_000, validate_only=is_trial).topics[0]

    def topic(self, *configs: tuple[str, str]) -> str:
        name = uuid.uuid4().hex
        assert self.create(name, *configs).error_code == 0
        self.wait_for_propagation()
        return name

    def alter(self, kind: int, name: str, *changes: tuple[str, int, str | None], is_trial: bool = False) -> int:
        configs = [{"name": key, "config_operation": operation, "value": value} for key, operation, value in changes]
        resource = {"resource_type": kind, "resource_name": name, "configs": configs}
        return int(self.call(44, resources=[resource], validate_only=is_trial).responses[0].error_code)

    def replace(self, kind: int, name: str, *configs: tuple[str, str | None], is_trial: bool = False) -> int:
        entries = [{"name": key, "value": value} for key, value in configs]
        resource = {"resource_type": kind, "resource_name": name, "configs": entries}
        return int(self.call(33, resources=[resource], validate_only=is_trial).responses[0].error_code)

    def describe(self, kind: int, name: str, keys: list[str] | None = None) -> Any:
        """Return an error code, or each setting's value, source, type, flags and synonyms."""
        self.wait_for_propagation()
        resource = {"resource_type": kind, "resource_name": name, "configuration_keys": keys}
        (result,) = self.call(32, resources=[resource], include_synonyms=True).results
        return result.error_code or {
            one.name: [
                one.value, one.config_source, one.config_type, one.read_only, one.is_sensitive, one.documentation,
                [[synonym.name, synonym.value, synonym.source] for synonym in one.synonyms],
            ]
            for one in sorted(result.configs, key=lambda one: one.name)
        }  # fmt: skip

    def overrides(self, kind: int, name: str) -> Any:
        found = self.describe(kind, name)
        return {key: one for key, one in found.items() if one[1] in (1, 8)}

    def produce(self, topic: str, *offsets_ms: int | None, acks: int = -1, value: bytes = b"x", codec: int = 0) -> int:
        """Produce a batch with timestamps relative to now; None is a record without a timestamp."""
        stamps = [-1 if one is None else clock.now_ms() + one for one in offsets_ms]
        batch = v2_batches.encode(
            [value] * len(stamps), base_timestamp=stamps[0], timestamp_deltas=[one - stamps[0] for one in stamps],
            codec=codec,
        )  # fmt: skip
        checksum = crc32c(batch.fields, batch.payload)
        prefix = PREFIX.pack(0, LENGTH_OVERHEAD + len(batch.payload), -1, MAGIC_V2, checksum)
        data = {"name": topic, "partition_data": [{"index": 0, "records": prefix + batch.fields + batch.payload}]}
        response = self.call(0, 11, transactional_id=None, acks=acks, timeout_ms=60_000, topic_data=[data])
        return int(response.responses[0].partition_responses[0].error_code)

    def defaults(self) -> Outcomes:
        for label, kind, name in (("topic", TOPIC, self.topic()), ("group", GROUP, "unused")):
            for key, one in self.describe(kind, name).items():
                yield f"{label} {key}", one

    def values(self) -> Outcomes:
        """For each setting, the values that it accepts."""
        for label, kind, name in (("topic", TOPIC, self.topic()), ("group", GROUP, "unused")):
            for key, (_, _, number, *_) in self.describe(kind, name).items():
                texts = [*map(str, NUMBERS), *WORDS[:7]] if number in (3, 5, 6) else ["0", *WORDS]
                codes = {text: self.alter(kind, name, (key, SET, text), is_trial=True) for text in texts}
                accepted = "|".join(text for text, code in codes.items() if not code)
                yield f"{label} {key}", [accepted, sorted({*codes.values()})]

    def broker_types(self) -> Outcomes:
        for key, one in self.describe(BROKER, str(self._node)).items():
            yield key, one[2]

    def changes(self) -> Outcomes:
        topic, policy = self.topic(("segment.ms", " 600000"), ("cleanup.policy", "delete")), "cleanup.policy"
        throttled, group = "leader.replication.throttled.replicas", uuid.uuid4().hex
        steps: list[tuple[int, list[tuple[str, int, str | None]]]] = [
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
        for number, (kind, step) in enumerate(steps):
            name = topic if kind == TOPIC else group
            trial = self.alter(kind, name, *step, is_trial=True)
            yield f"{number} {step}", [trial, self.alter(kind, name, *step), self.overrides(kind, name)]
        for kind, name, key in ((TOPIC, topic, "flush.ms"), (GROUP, group, "share.delivery.count.limit")):
            yield f"trial {key}", [self.replace(kind, name, (key, "3"), is_trial=True), self.overrides(kind, name)]
            yield f"listed {key}", self.is_listed(kind, name)
            for configs in ([(key, "3")], [(key, None)], [(key, "4"), (key, "5")], [("unknown", "1")], []):
                yield f"replace {kind} {configs}", [self.replace(kind, name, *configs), self.overrides(kind, name)]
            yield f"still listed {key}", self.is_listed(kind, name)
            yield f"no names {key}", self.describe(kind, name, []) == self.describe(kind, name)
            yield f"some names {key}", list(self.describe(kind, name, [key, "unknown"]))

    def is_listed(self, kind: int, name: str) -> list[bool]:
        responses = [self.call(74, resource_types=types).config_resources for types in ([kind], [], [BROKER])]
        return [(kind, name) in [(one.resource_type, one.resource_name) for one in found] for found in responses]

    def resources(self) -> Outcomes:
        for kind, name in (
            (TOPIC, "absent"),
            (TOPIC, "not valid"),
            (TOPIC, ""),
            (GROUP, ""),
            (BROKER, "x"),
            (BROKER, "7"),
        ):
            yield f"{kind} {name!r}", [self.describe(kind, name), self.alter(kind, name), self.replace(kind, name)]
        for kind in (0, 1, 64):
            yield f"type {kind}", [self.alter(kind, "x"), self.replace(kind, "x")]
        for kind in (0, 1, BROKER, LOGGER, METRICS, 64):
            yield f"list {kind}", self.call(74, resource_types=[kind]).error_code
        yield "read-only", self.alter(BROKER, str(self._node), ("transaction.max.timeout.ms", SET, "1000"))
        yield "no broker change", [self.alter(BROKER, name, is_trial=True) for name in ("", str(self._node))]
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
                chosen = sorted([one.name, one.value] for one in result.configs or () if one.config_source == 1)
                yield f"create {configs} {is_trial}", [result.error_code, chosen]

    def effects(self) -> Outcomes:
        after, before = "message.timestamp.after.max.ms", "message.timestamp.before.max.ms"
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
            yield f"timestamps {configs}", [self.produce(topic, *one) for one in batches]
        topic = self.topic(("min.insync.replicas", "2"))
        yield "min.insync.replicas", [self.produce(topic, 0, acks=acks) for acks in (-1, 1)]
        topic = self.topic(("max.decompressed.message.bytes", "1000"))
        for count, size, codec in ((1, 900, 4), (1, 2000, 4), (1, 2000, 0), (5, 900, 4)):
            yield (
                f"decompressed {count, size, codec}",
                self.produce(topic, *[0] * count, value=bytes(size), codec=codec),
            )
        for timeout_ms in (900_000, 900_001):
            fields = {"transactional_id": "limit", "transaction_timeout_ms": timeout_ms}
            while (code := self.call(22, 1, **fields).error_code) in (14, 15, 16, 51):
                self.call(10, 1, key="limit", key_type=1)
                self.wait_for_propagation()
            yield f"transaction of {timeout_ms}", code

    def administration(self) -> Outcomes:
        topic, node = self.topic(), self._node
        for name, index in ((topic, 0), (topic, 1), ("absent", 0)):
            label = f"{name == topic} {index}"
            for replicas in ([node], None, [], [node, node], [node, 7], [7], [-1]):
                topics = [{"name": name, "partitions": [{"partition_index": index, "replicas": replicas}]}]
                response = self.call(45, topics=topics)
                shown = replicas and ["node" if one == node else one for one in replicas]
                yield f"reassign {label} {shown}", [response.error_code, response.responses[0].partitions[0].error_code]
            response = self.call(46, topics=[{"name": name, "partition_indexes": [index]}])
            yield f"reassignments {label}", [response.error_code, list(response.topics)]
            for path in (self.call(35, topics=None).results[0].log_dir, "/elsewhere"):
                response = self.call(34, dirs=[{"path": path, "topics": [{"name": name, "partitions": [index]}]}])
                yield f"move {label} {path == '/elsewhere'}", response.results[0].partitions[0].error_code
        for feature, level in (("group.version", 1), ("group.version", 0), ("group.version", 9), ("x", 1), ("x", 0)):
            for version in (1, 2):
                updates = [{"feature": feature, "max_version_level": level}]
                response = self.call(57, version, feature_updates=updates, validate_only=True)
                results = [[one.feature, one.error_code] for one in response.results]
                yield f"feature {feature} {level} {version}", [response.error_code, results]
        token = self.call(38, renewers=[], max_lifetime_ms=-1)
        yield "create token", [token.error_code, token.principal_name, token.token_requester_principal_name]
        yield "token times", [token.issue_timestamp_ms, token.expiry_timestamp_ms, token.max_timestamp_ms]
        for key, period in ((39, "renew_period_ms"), (40, "expiry_time_period_ms")):
            response = self.call(key, None, hmac=b"x", **{period: 1})
            yield period, [response.error_code, response.expiry_timestamp_ms]
        yield "describe tokens", self.call(41, owners=None).error_code


PARTS = ("defaults", "values", "broker_types", "changes", "resources", "effects", "administration")


def record(address: str) -> None:
    """Write a broker's outcomes, one per line."""
    host, port = address.split(":")
    with WireClient(host, int(port)) as client:
        script = Script(client, propagation_s=0.3)
        lines = [json.dumps([part, *one]) for part in PARTS for one in getattr(script, part)()]
    RECORDED.write_text("[\n" + ",\n".join(lines) + "\n]\n")


if __name__ == "__main__":
    if sys.argv[1:]:
        record(sys.argv[1])
    else:
        with tempfile.TemporaryDirectory() as folder, apache_kafka(Path(folder), 1, version=VERSION) as broker:
            record(broker.bootstrap)
