"""Sends a scenario's requests to a broker, and keeps the responses in a form that is the same in every run.

A request is given as plain data: a struct is a dict, and an omitted field is at its default, or empty. In a response,
only what must differ between two brokers is changed. Generated ids and the epochs of groups are numbered in the order
of their appearance, and ports, sizes on disk and current times are replaced by a name. A message is reduced to its
presence. Arrays are sorted, because Kafka builds most of them from hash maps. Fields at their defaults are omitted,
which loses nothing.
"""

import json
import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kafkalite.formats.codec.fields import MISSING, NO_UUID, Array, Blob, Struct, Text, Type, fields_of
from kafkalite.formats.records import envelope, kafka_v2
from kafkalite.formats.records.checksum import crc32c
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.join_group import JoinGroupResponse
from kafkalite.network.protocol.apis.list_groups import ListedGroup
from tests.kit.wire_client import WireClient

BY_NAME: Final = {api.request.__name__.removesuffix("Request"): api for api in APIS.values()}
NOON: Final = 1_357_041_600_000
UNKNOWN_ID: Final = b"\x07" * 16
CLOSED: Final = "the connection was closed"
PATIENCE_S: Final = 30.0
DAY_MS: Final = 86_400_000
SHARED: Final = "zz"
"""All names begin with this, followed by a prefix of the scenario's own, so that scenarios can share a broker."""
TRANSIENT: Final = {14, 15, 16, 51}
"""Kafka's codes while it loads a coordinator or writes transaction markers. Clients retry, and so does the probe."""
PROPAGATED: Final = ("Create", "Delete", "Alter", "IncrementalAlter")
"""APIs whose changes reach a Kafka broker shortly after the response."""
GENERATED: Final = {
    **dict.fromkeys(("topic_id", "producer_id", "cluster_id", "log_dir", "session_id", "replica_directory_id"), ""),
    **dict.fromkeys(("member_id", "leader"), "member_id"),
    **dict.fromkeys(("member_epoch", "group_epoch", "assignment_epoch"), "member_epoch"),
}
"""Fields with values that a broker chooses, and the field whose numbering they share, if any."""
PER_CASE: Final = ("member_id", "member_epoch", "producer_id")
"""Those that are numbered from 1 in each case, so that one difference does not change the numbers of later ones."""
MEASURED: Final = {"port", "total_bytes", "usable_bytes", "partition_size", "finalized_features_epoch"}
"""Fields of which only the sign is compared."""
NAMING: Final = (
    *("api_key", "name", "topic", "topic_name", "topic_id", "group_id", "transactional_id", "key", "user"),
    *("resource_name", "member_id", "partition", "partition_index", "partition_id", "index", "first_offset"),
)
"""The fields by which arrays are sorted."""

Fields = dict[str, Any]


class Topic(NamedTuple):
    name: str
    id: bytes

    def with_(self, **fields: Any) -> Fields:
        """Return the topic as an entry of any request, which takes the naming fields that it has."""
        return {"topic": self, **fields}


class Probe:
    """One scenario's connections to a broker, and the responses by the labels of their requests."""

    def __init__(
        self, address: tuple[str, int], prefix: str, wait: Callable[[float], None], propagation_s: float = 0
    ) -> None:
        self.wait = wait
        """Lets a number of seconds pass on the broker."""
        self.responses: dict[str, Any] = {}
        self._address, self._prefix, self._propagation_s = address, SHARED + prefix + "-", propagation_s
        self._connections: dict[str, WireClient] = {}
        self._numbers: dict[str, dict[object, int]] = {}
        self._name_count = 0

    def name(self, stem: str = "") -> str:
        """Return a name of this scenario's own: a new one, unless a stem is passed."""
        self._name_count += not stem
        return self._prefix + (stem or str(self._name_count))

    def topic(self, partitions: int = 1, stem: str = "", **configs: str) -> Topic:
        """Create a topic, and wait until it has a leader."""
        name = self.name(stem)
        settings = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
        wanted = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": settings}
        (created,) = self.call("CreateTopics", topics=[wanted]).topics
        assert not created.error_code, created
        ends = [{"partition_index": number, "timestamp": -1} for number in range(partitions)]
        self.call(
            "ListOffsets", replica_id=-1, topics=[{"name": name, "partitions": ends}],
            until=lambda response: not any(one.error_code for one in response.topics[0].partitions),
        )  # fmt: skip
        self._renamed("topic_id", created.topic_id)
        return Topic(name, created.topic_id)

    def ask(self, label: str, api: str, version: int | None = None, /, **fields: Any) -> Any:
        """Like `call`, and keep the response for the comparison."""
        return self.keep(label, api, version, self.call(api, version, **fields))

    def call(
        self,
        api: str,
        version: int | None = None,
        /,
        *,
        on: str = "",
        until: Callable[[Any], object] | None = None,
        **fields: Any,
    ) -> Any:
        """Send a request on the connection `on`, repeatedly if `until` refuses the response. Return the response."""
        end = time.monotonic() + PATIENCE_S
        while True:
            self.send(api, version, on=on, **fields)
            response = self.receive(api, version, on=on)
            if response is CLOSED or (not TRANSIENT & _codes(response) and (until is None or until(response))):
                break
            assert time.monotonic() < end, f"{api} never had the expected response: {response}"
            time.sleep(0.02)
        for name in PER_CASE:
            self._scalar(name, getattr(response, name, None))
        if api.startswith(PROPAGATED):
            self.wait_for_propagation()
        return response

    def wait_for_propagation(self) -> None:
        """Give Kafka time for work that it does after a response."""
        time.sleep(self._propagation_s)

    def send(self, api: str, version: int | None = None, /, *, on: str, **fields: Any) -> None:
        """Send a request whose response has to wait for other requests, or is going to be lost."""
        if on not in self._connections:
            self._connections[on] = WireClient(*self._address)
        row: Api = BY_NAME[api]
        self._connections[on].send(row, _built(row.request, fields), version)

    def receive(self, api: str, version: int | None = None, *, on: str) -> Any:
        try:
            return self._connections[on].receive(BY_NAME[api], version)
        except ConnectionError:
            self.disconnect(on)
            return CLOSED

    def keep(self, label: str, api: str, version: int | None, response: Any) -> Any:
        key = f"{api} v{BY_NAME[api].last if version is None else version} {label}"
        assert key not in self.responses, f"two requests are labeled {key!r}"
        self.responses[key] = self._normalized("", response)
        return response

    def disconnect(self, on: str) -> None:
        self._connections.pop(on).socket.close()

    def next_case(self) -> None:
        """Begin requests that do not depend on earlier members or producers."""
        self.close()  # a connection may have only a few members
        for name in PER_CASE:
            self._numbers.pop(name, None)

    def close(self) -> None:
        for on in list(self._connections):
            self.disconnect(on)

    def _normalized(self, name: str, value: Any) -> Any:
        if isinstance(value, Struct):
            found = {one: getattr(value, one.name) for one in fields_of(type(value))}
            pairs = [(one.name, self._normalized(one.name, each), one.default) for one, each in found.items()]
            fields = {key: each for key, each, default in pairs if each != self._default(key, default)}
            if isinstance(value, JoinGroupResponse) and not (value.error_code or value.leader):  # in a consumer group
                fields["generation_id"] = self._scalar("member_epoch", value.generation_id)
            return fields
        if name == "records" and value is not None:
            return self._batches(b"".join(value))
        if name.endswith("error_message"):
            return "<message>" if value else None
        if isinstance(value, list | tuple):
            entries = [self._normalized(name, one) for one in value if not self._is_foreign(one)]
            return sorted(entries, key=_order)
        return self._scalar(name, value)

    def _default(self, name: str, default: Any) -> Any:
        if default is MISSING:
            return 0 if name.endswith("error_code") else MISSING
        return self._normalized(name, default)

    def _scalar(self, name: str, value: Any) -> Any:
        if value in (None, "", 0, -1, -2, NO_UUID):
            return "" if value == NO_UUID else value
        if isinstance(value, str) and self._prefix in value and not value.startswith(self._prefix + "static"):
            return value.replace(self._prefix, "")[:80]
        if name in GENERATED:
            return self._renamed(GENERATED[name] or name, value)
        if name in MEASURED:
            return "<positive>"
        if isinstance(value, bytes | memoryview):
            return bytes(value).replace(self._prefix.encode(), b"").decode("latin-1")
        if isinstance(value, str):
            return value.replace(self._prefix, "")
        return "<now>" if "time" in name and abs(value - time.time() * 1000) < DAY_MS else value

    def _renamed(self, kind: str, value: object) -> str:
        numbers = self._numbers.setdefault(kind, {})
        return f"<{numbers.setdefault(value, len(numbers) + 1)}>"

    def _is_foreign(self, entry: object) -> bool:
        """Return whether an entry of a listing belongs to another scenario."""
        if isinstance(entry, ListedGroup):
            return self._prefix not in entry.group_id
        names = [getattr(entry, key, None) for key in NAMING]
        return any(isinstance(one, str) and one.startswith(SHARED) and self._prefix not in one for one in names)

    def _batches(self, data: bytes) -> list[Fields]:
        """Describe record batches. Kafka may end with a part of one, which clients ignore."""
        found = []
        while len(data) >= (size := envelope.LENGTH_FIELD_END + int.from_bytes(data[8:12])):
            base_offset, _, leader_epoch, _, _ = envelope.PREFIX.unpack_from(data)
            attributes, delta, _, latest, producer, epoch, sequence, _ = envelope.FIELDS.unpack_from(data, 21)
            found.append({
                "offsets": f"{base_offset}-{base_offset + delta}", "leader_epoch": leader_epoch,
                "attributes": attributes, "max_timestamp": self._scalar("timestamp", latest),
                "producer": self._scalar("producer_id", producer), "epoch": epoch, "sequence": sequence,
                "payload": zlib.crc32(data[envelope.HEADER_SIZE : size]),
            })  # fmt: skip
            data = data[size:]
        return found


def _order(entry: Any) -> str:
    naming = [entry[key] for key in NAMING if key in entry] if isinstance(entry, dict) else []
    return json.dumps([naming, entry])


def _codes(value: Any) -> set[int]:
    """Return all error codes of a response."""
    if isinstance(value, list | tuple):
        return set().union(*map(_codes, value))
    if not isinstance(value, Struct):
        return set()
    fields = vars(value).items()
    return set().union(*({each} if name.endswith("error_code") else _codes(each) for name, each in fields))


def _built(kind: Type, value: Any) -> Any:
    """Return a value of a request, from plain data."""
    if isinstance(kind, Array) and value is not None:
        return [_built(kind.item, one) for one in value]
    if not isinstance(kind, type) or not isinstance(value, Mapping):
        return value
    fields, given = {one.name: one for one in fields_of(kind)}, dict(value)
    if isinstance(given.get("topic"), Topic):
        name, topic_id = given.pop("topic")
        naming = {"name": name, "topic": name, "topic_name": name, "topic_id": topic_id}
        given = {key: each for key, each in naming.items() if key in fields} | given
    empty: dict[type, object] = {Array: (), Text: "", Blob: b""}
    required = {name: empty.get(type(one.type), 0) for name, one in fields.items() if one.default is MISSING}
    return kind(**required | {name: _built(fields[name].type, each) for name, each in given.items()})


def batch(
    count: int = 1,
    producer: tuple[int, int] = (-1, -1),
    sequence: int = -1,
    *,
    keys: Sequence[bytes | None] | None = None,
    payload: bytes | None = None,
    **header: int,
) -> bytes:
    """Return a record batch, whose header may be wrong in any field."""
    if payload is None:
        payload = kafka_v2.pack([b"value"] * count, keys, list(range(count)))
    first = header.get("timestamp", NOON)
    fields = envelope.FIELDS.pack(
        header.get("attributes", 0), header.get("last_offset_delta", count - 1), first,
        header.get("max_timestamp", first + count - 1), *producer, sequence, count,
    )  # fmt: skip
    prefix = envelope.PREFIX.pack(
        header.get("base_offset", 0), envelope.LENGTH_OVERHEAD + len(payload), -1, header.get("magic", 2),
        header.get("crc", crc32c(fields, payload)),
    )  # fmt: skip
    return prefix + fields + payload


def versions(api: str) -> range:
    return range(BY_NAME[api].first, BY_NAME[api].last + 1)
