"""No value of any field of any request corrupts the store, or breaks a listing or a background task.

Random values rarely get past the first check of a request. So each request here is plausible: it names the topics,
groups, members and producers that exist, as learned from earlier responses. Then some of its fields become extreme.
"""

import contextlib
import logging
import random
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import pytest

import kafkalite
from kafkalite import metrics
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError
from kafkalite.formats.codec.fields import Array, Blob, Chunks, Fixed, Struct, Table, Text, fields_of
from kafkalite.formats.records import kafka_v2
from kafkalite.formats.records.envelope import MAGIC_V2, seal
from kafkalite.mirror import Mirror
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.server.apis import ENDPOINTS
from kafkalite.network.server.server import Server, serve
from kafkalite.system import clock
from tests.kit.wire_client import WireClient
from tests.unit.formats.records.kit import whole

REQUESTS: Final = 2500
AUDIT_EVERY: Final = 250
LEFT_OUT: Final = ("Sasl", "CreateAcls", "AlterUserScram", "AlterClientQuotas")
"""These would lock this client out, or slow it down."""
RARE: Final = ("DeleteTopics", "DeleteGroups", "CreatePartitions", "CreateTopics", "LeaveGroup")
FREQUENT: Final = ("Produce", "OffsetCommit", "Txn", "InitProducerId", "Heartbeat", "JoinGroup", "SyncGroup", "Share")
TEXTS: Final = ["", "\0", "é" * 200, "x" * 249, "x" * 600, "x" * 32_767, "../x", "-1", str(2**63 - 1), "nan", "1e999"]
SETTINGS: Final = ["retention.ms", "delete.retention.ms", "min.compaction.lag.ms", "min.cleanable.dirty.ratio"]


class Client:
    """Makes plausible requests, with a share of extreme values."""

    def __init__(self, store: kafkalite.Store, rng: random.Random) -> None:
        self._store = store
        self._rng = rng
        self._learned: dict[str, dict[str, Any]] = {}
        """The fields of the last successful responses, for each group or transactional id."""
        self._sequence = 0

    def request(self, kind: type[Struct], version: int) -> Struct:
        name = kind.__name__
        rng = self._rng
        self._group = "share" if "Share" in name else "consumer" if "ConsumerGroup" in name else "classic"
        if "Offset" in name and "Share" not in name:
            self._group = rng.choice(["classic", "consumer", "simple", "simple"])
        self._known = self._learned.get("producer", {}) | self._learned.get(self._group, {})
        self._share = rng.choice([0, 0.05, 0.2])
        self._topic = rng.choice(["log", "table"])
        self._is_config = "Config" in name
        return self._struct(kind, version)

    def learn(self, response: Struct) -> None:
        fields = {field.name: getattr(response, field.name) for field in fields_of(type(response))}
        owner = "producer" if "producer_id" in fields else self._group
        if fields.get("error_code") in (0, 79):  # MEMBER_ID_REQUIRED
            identifiers = ("producer_id", "producer_epoch", "member_id", "member_epoch", "generation_id")
            self._learned.setdefault(owner, {}).update({name: fields[name] for name in identifiers if fields.get(name)})
        elif fields.get("error_code") in (25, 110):  # the member was removed
            self._learned.pop(self._group, None)

    def _struct(self, kind: type[Struct], version: int) -> Any:
        values = {}
        for field in fields_of(kind):
            if version in field.versions:
                value = self._value(field.type, field.name.removeprefix("v3_and_below_"), kind.__name__, version)
                is_null = field.name.endswith(("instance_id", "regex", "assignor")) and self._rng.random() < 0.8
                values[field.name] = None if version in field.nullable and (is_null or self._is_extreme()) else value
        return kind(**values)

    def _is_extreme(self) -> bool:
        return self._rng.random() < self._share

    def _value(self, kind: Any, name: str, owner: str, version: int) -> Any:
        rng = self._rng
        match kind:
            case Fixed(code):
                return self._fixed(code, name)
            case Text():
                return rng.choice(TEXTS) if self._is_extreme() else self._text(name, owner)
            case Blob() | Chunks():
                raw = self._batch() if name == "records" else rng.randbytes(rng.choice([0, 8]))
                return (memoryview(raw),) if isinstance(kind, Chunks) else raw
            case Array(item):
                count = rng.choice([0, 2]) if self._is_extreme() else 0 if "forgotten" in name else 1
                return tuple(self._value(item, name, owner, version) for _ in range(count))
            case Table(key, value):
                return {self._value(key, "topic", owner, version): self._value(value, name, owner, version)}
        return self._struct(kind, version)

    def _fixed(self, code: str, name: str) -> Any:
        rng = self._rng
        if code == "16s":
            return (
                engine_of(self._store).topic(self._topic).topic_id if self._topic in self._store.topics() else bytes(16)
            )
        if code in "?dH":
            return {"?": rng.random() < 0.5, "d": 1.0, "H": 0}[code]
        if name in ("max_wait_ms", "acks"):
            return int(name == "acks")  # so that there is a response, at once

        if self._is_extreme():
            limit = 2 ** (8 * struct.calcsize(code) - 1)
            return rng.choice([-limit, -2, -1, 0, 1, limit - 2, limit - 1])

        if name == "generation_id_or_member_epoch":
            return self._known.get("generation_id", self._known.get("member_epoch", -1))
        usual = {"session_timeout_ms": 6000, "rebalance_timeout_ms": 1, "transaction_timeout_ms": 300, "count": 3}
        usual |= {"resource_type": 2, "num_partitions": 1, "replication_factor": 1, "current_leader_epoch": -1}
        if "bytes" in name or "max_records" in name or "batch_size" in name:
            return 1000
        is_small = "offset" in name or name in ("share_session_epoch", "acknowledge_types", "isolation_level")
        return self._known.get(name, usual.get(name, rng.randrange(3) if is_small else 0))

    def _text(self, name: str, owner: str) -> str:
        if name == "member_id":
            return str(self._known.get(name, "" if self._group in ("classic", "simple") else "member"))
        if "transactional" in name:
            return "tx"
        if "group" in name:
            return self._group
        if name == "name" and "Config" in owner:
            return self._rng.choice(SETTINGS)
        return {"value": self._rng.choice(["0", str(2**63 - 1)]), "protocol_type": "consumer"}.get(name, self._topic)

    def _batch(self) -> bytes:
        rng = self._rng
        now = clock.now_ms()
        base = rng.choice([-(2**61), -1, 0, 2**61]) if self._is_extreme() else now
        producer = [self._fixed("q", "producer_id"), self._fixed("h", "producer_epoch"), self._fixed("i", "sequence")]
        if rng.random() < 0.5:
            producer = [-1, -1, -1]
        attributes = self._fixed("h", "attributes") & ~7 | 0x10 * (producer[0] >= 0)
        payload = kafka_v2.pack([b'{"a": 1}', None], [b"k%d" % rng.randrange(3), b"gone"], [0, rng.choice([0, -1])])
        return whole(seal(payload, 2, base, self._fixed("q", "max"), attributes, 1, *producer, magic=MAGIC_V2), 0, -1)


def audit(store: kafkalite.Store, server: Server, copy: Path) -> None:
    """Everything that lists or cleans still works."""
    assert store.compact().problems == ()
    for group in store.admin.groups():
        assert group.lag >= 0
    assert list(metrics.StoreCollector(store).collect())
    store.admin.stats()
    for name in store.topics():
        for _ in store.topic(name).read(until=dict(store.topic(name).end_offsets())):
            pass
    with WireClient(server.host, server.port) as wire:
        for name in ("ListGroups", "ListTransactions", "Metadata", "DescribeLogDirs"):
            (api,) = (api for api in APIS.values() if api.request.__name__ == f"{name}Request")
            wire.call(api, api.request(**({"topics": None} if name in ("Metadata", "DescribeLogDirs") else {})))
    Mirror(store.path, copy).run(until="end")


@pytest.mark.parametrize("round_", [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 6))])
def test_extreme_values_in_plausible_requests_break_nothing(
    open_store: Callable[..., kafkalite.Store], tmp_path: Path, caplog: pytest.LogCaptureFixture, seed: int, round_: int
) -> None:
    caplog.set_level(logging.ERROR, "kafkalite")
    rng = random.Random(seed + round_)
    store = open_store(tmp_path / "s.klite", durability="none")
    apis = [APIS[key] for key in sorted(ENDPOINTS) if not APIS[key].request.__name__.startswith(LEFT_OUT)]
    names = [api.request.__name__ for api in apis]
    weights = [0.05 if name.startswith(RARE) else 4 if any(map(name.count, FREQUENT)) else 1 for name in names]
    client = Client(store, rng)

    with serve(store, port=0, auto_create_topics_enable=False) as server:
        wire = WireClient(server.host, server.port)
        for number, api in enumerate(rng.choices(apis, weights, k=REQUESTS)):
            store.topic("log")
            if "table" not in store.topics():
                store.topic("table", cleanup_policy="compact")

            version = rng.choice([api.last, rng.randint(api.first, api.last)])
            request = client.request(api.request, version)
            wire.socket.settimeout(0.1 if api.request.__name__.startswith(("JoinGroup", "SyncGroup")) else 60)
            try:
                client.learn(wire.call(api, request, version))
            except ConnectionError, TimeoutError:  # it was refused, or waits for other members
                wire.socket.close()
                wire = WireClient(server.host, server.port)

            assert not caplog.records, f"version {version} of {request!r:.2000}\n{caplog.text}"
            if number % AUDIT_EVERY == AUDIT_EVERY - 1:
                audit(store, server, tmp_path / f"copy-{number}.klite")
        wire.socket.close()

    for group in store.admin.groups():  # an embedded member continues from whatever a client has committed
        with contextlib.suppress(ConfigError), store.consumer_group(group.group_id, "log") as member:
            member.poll(timeout=0)
    assert not caplog.records, caplog.text
