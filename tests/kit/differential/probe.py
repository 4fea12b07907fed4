"""Sends a scenario's requests to a broker, and keeps the responses in a form that is the same in every run.

A request is given as plain data: a struct is a dict, and an omitted field is at its default, or empty. In a response,
only what must differ between two brokers is changed. Generated ids and the epochs of groups are numbered in the order
of their appearance, and ports, sizes on disk and current times are replaced by a name. A message is reduced to its
presence. Arrays are sorted, because Kafka builds most of them from hash maps. Fields at their defaults are omitted,
which loses nothing.

A scenario may consist of independent *cases*, each with its own connections, group members and producers.
"""

import json
import time
import zlib
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from kafkalite.formats.codec.fields import MISSING, NO_UUID, Array, Blob, Struct, Text, Type, fields_of
from kafkalite.formats.records import envelope, kafka_v2
from kafkalite.formats.records.checksum import crc32c
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.join_group import JoinGroupResponse
from kafkalite.network.protocol.apis.list_groups import ListedGroup
from tests.kit.differential.constants import LATEST, RETRIABLE_CODES
from tests.kit.wire_client import WireClient

APIS_BY_NAME: Final = {api.request.__name__.removesuffix("Request"): api for api in APIS.values()}
NOON: Final = 1_357_041_600_000
UNKNOWN_ID: Final = b"\x07" * 16
SHARE_PARTITION_KEY: Final = "g:BwcHBwcHBwcHBwcHBwcHBw:0"
"""A key for FindCoordinator: a group id, `UNKNOWN_ID` in Base64, and a partition."""
CLOSED: Final = "the connection was closed"
"""Stands in for the response if the broker closes the connection."""
PATIENCE_S: Final = 120.0
"""On a busy machine, Kafka needs minutes for the 700 partitions of all scenarios, and one topic may wait for many."""
RETRY_INTERVAL_S: Final = 0.02
DAY_MS: Final = 86_400_000
MAX_NAME_LENGTH: Final = 80
BATCH_LENGTH_FIELD: Final = slice(8, envelope.LENGTH_FIELD_END)

COMMON_PREFIX: Final = "zz"
"""All names begin with this, followed by a prefix of the scenario's own, so that scenarios can share a broker."""
PROPAGATED_API_PREFIXES: Final = ("Create", "Delete", "Alter", "IncrementalAlter")
"""The changes of APIs with such names reach a Kafka broker shortly after the response."""
SPECIAL_VALUES: Final = (None, "", 0, -1, -2)
"""These have a meaning of their own, such as "none", even in a field whose other values are generated."""
NUMBERINGS: Final = {
    "topic_id": "topic_id",
    "producer_id": "producer_id",
    "cluster_id": "cluster_id",
    "log_dir": "log_dir",
    "session_id": "session_id",
    "replica_directory_id": "replica_directory_id",
    "member_id": "member_id",
    "leader": "member_id",
    "member_epoch": "member_epoch",
    "group_epoch": "member_epoch",
    "assignment_epoch": "member_epoch",
}
"""The fields with values that a broker generates, each with the numbering that replaces these values."""
PER_CASE_NUMBERINGS: Final = ("member_id", "member_epoch", "producer_id")
"""These numberings restart in each case, so that one difference does not change the numbers of later cases."""
MEASURED_FIELDS: Final = {"port", "total_bytes", "usable_bytes", "partition_size", "finalized_features_epoch"}
"""Fields of which only the sign is compared."""
IDENTIFYING_FIELDS: Final = (
    "api_key",
    "name",
    "topic",
    "topic_name",
    "topic_id",
    "group_id",
    "transactional_id",
    "key",
    "user",
    "resource_name",
    "member_id",
    "partition",
    "partition_index",
    "partition_id",
    "index",
    "first_offset",
)
"""The fields by which arrays are sorted."""
EMPTY_VALUES: Final[Mapping[type, object]] = {Array: (), Text: "", Blob: b""}
"""The value of an omitted field without a default, by the field's type. For all other types it is 0."""

Fields = dict[str, Any]


class Request(NamedTuple):
    """A request that a scenario sends later."""

    label: str
    api: str
    fields: Fields
    version: int | None = None
    """`None` means the newest version."""


class Topic(NamedTuple):
    name: str
    id: bytes

    def with_(self, **fields: Any) -> Fields:
        """Return an entry for this topic in any request. It gets the name, the id or both, as that request needs."""
        return {"topic": self, **fields}


class Probe:
    """One scenario's connections to a broker, and the responses by the labels of their requests.

    In all methods, a `version` of `None` is the API's newest, and `on` names a connection, which is opened on demand.
    """

    def __init__(
        self, address: tuple[str, int], prefix: str, wait: Callable[[float], None], propagation_s: float = 0
    ) -> None:
        self.wait = wait
        """Lets a number of seconds pass on the broker."""
        self.responses: dict[str, Any] = {}

        self._address = address
        self._prefix = f"{COMMON_PREFIX}{prefix}-"
        self._propagation_s = propagation_s
        self._connections: dict[str, WireClient] = {}
        self._numberings: dict[str, dict[object, int]] = {}
        self._name_count = 0

    def name(self, stem: str = "") -> str:
        """Return a name of this scenario's own: a new one, unless a stem is passed."""
        if stem:
            return self._prefix + stem
        self._name_count += 1
        return self._prefix + str(self._name_count)

    def topic(self, partitions: int = 1, stem: str = "", **configs: str) -> Topic:
        """Create a topic, and wait until each partition has a leader."""
        name = self.name(stem)
        settings = [{"name": key.replace("_", "."), "value": value} for key, value in configs.items()]
        new_topic = {"name": name, "num_partitions": partitions, "replication_factor": 1, "configs": settings}
        (result,) = self.call("CreateTopics", topics=[new_topic]).topics
        assert not result.error_code, result

        def has_leaders(response: Any) -> bool:
            return not any(partition.error_code for partition in response.topics[0].partitions)

        ends = [{"partition_index": number, "timestamp": LATEST} for number in range(partitions)]
        self.call("ListOffsets", replica_id=-1, topics=[{"name": name, "partitions": ends}], until=has_leaders)

        # Number the id now, so that its number does not depend on the order of an array in a later response.
        self._assign_number("topic_id", result.topic_id)
        return Topic(name, result.topic_id)

    def ask(self, label: str, api: str, version: int | None = None, /, **fields: Any) -> Any:
        """Send a request as `call` does, and also keep the response for the comparison."""
        response = self.call(api, version, **fields)
        self.keep(label, api, version, response)
        return response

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
        """Send a request, and return the response or `CLOSED`, without keeping it for the comparison.

        The request is repeated while the response has a retriable error, or `until` returns false for it.
        """
        deadline = time.monotonic() + PATIENCE_S
        while True:
            self.send(api, version, on=on, **fields)
            response = self.receive(api, version, on=on)
            if response is CLOSED:
                break
            retriable_codes = RETRIABLE_CODES & _error_codes(response)
            if not retriable_codes and (until is None or until(response)):
                break
            assert time.monotonic() < deadline, f"{api} never had the expected response: {response}"
            time.sleep(RETRY_INTERVAL_S)

        # Ids and epochs get their numbers when the broker issues them, even if this response is not kept.
        for name in PER_CASE_NUMBERINGS:
            self._normalize_scalar(name, getattr(response, name, None))

        if api.startswith(PROPAGATED_API_PREFIXES):
            self.wait_for_propagation()
        return response

    def wait_for_propagation(self) -> None:
        """Give Kafka time for work that it does after a response."""
        time.sleep(self._propagation_s)

    def send(self, api: str, version: int | None = None, /, *, on: str, **fields: Any) -> None:
        """Send a request whose response has to wait for other requests, or is going to be lost."""
        if on not in self._connections:
            self._connections[on] = WireClient(*self._address)
        definition = APIS_BY_NAME[api]
        self._connections[on].send(definition, _build(definition.request, fields), version)

    def receive(self, api: str, version: int | None = None, *, on: str) -> Any:
        """Return the next response on a connection, or `CLOSED`."""
        try:
            return self._connections[on].receive(APIS_BY_NAME[api], version)
        except ConnectionError:
            self.disconnect(on)
            return CLOSED

    def keep(self, label: str, api: str, version: int | None, response: Any) -> None:
        """Keep a response, or any value that was derived from one, for the comparison."""
        key = full_label(label, api, version)
        assert key not in self.responses, f"two requests are labeled {key!r}"
        self.responses[key] = self._normalize("", response)

    def disconnect(self, on: str) -> None:
        self._connections.pop(on).socket.close()

    def next_case(self) -> None:
        """Begin requests that do not depend on earlier members or producers."""
        # The server allows only a few group members for each connection.
        self.close()
        for name in PER_CASE_NUMBERINGS:
            self._numberings.pop(name, None)

    def close(self) -> None:
        for connection_name in list(self._connections):
            self.disconnect(connection_name)

    def _normalize(self, name: str, value: Any) -> Any:
        """Return the value of the field `name` as JSON data that is the same for all brokers and runs."""
        if isinstance(value, Struct):
            return self._normalize_struct(value)
        if name == "records" and value is not None:
            return self._describe_batches(b"".join(value))
        if name.endswith("error_message"):
            return "<message>" if value else None
        if isinstance(value, list | tuple):
            entries = [self._normalize(name, entry) for entry in value if not self._is_foreign(entry)]
            return sorted(entries, key=_sort_key)
        return self._normalize_scalar(name, value)

    def _normalize_struct(self, struct: Struct) -> Fields:
        """Return the normalized fields that are not at their defaults."""
        fields = fields_of(type(struct))
        values = {field.name: self._normalize(field.name, getattr(struct, field.name)) for field in fields}
        for field in fields:
            if values[field.name] == self._normalize_default(field.name, field.default):
                del values[field.name]

        if isinstance(struct, JoinGroupResponse) and not struct.error_code and not struct.leader:
            # The member has joined a consumer group, which has no leader. Its generation is a member epoch.
            values["generation_id"] = self._normalize_scalar("member_epoch", struct.generation_id)
        return values

    def _normalize_default(self, name: str, default: Any) -> Any:
        """Return the normalized value at which a field is omitted, or `MISSING` if it never is."""
        if default is MISSING:
            return 0 if name.endswith("error_code") else MISSING
        return self._normalize(name, default)

    def _normalize_scalar(self, name: str, value: Any) -> Any:
        if value == NO_UUID:
            return ""
        if value in SPECIAL_VALUES:
            return value

        # A name that the scenario has chosen is not numbered. The id of a static member looks like such a name, but
        # the broker generates it from the instance id, which is always `self.name("static")`.
        if isinstance(value, str) and self._prefix in value and not value.startswith(self._prefix + "static"):
            return value.replace(self._prefix, "")[:MAX_NAME_LENGTH]
        if name in NUMBERINGS:
            return self._assign_number(NUMBERINGS[name], value)
        if name in MEASURED_FIELDS:
            return "<positive>"

        if isinstance(value, bytes | memoryview):
            return bytes(value).replace(self._prefix.encode(), b"").decode("latin-1")
        if isinstance(value, str):
            return value.replace(self._prefix, "")

        is_current_time = "time" in name and abs(value - time.time() * 1000) < DAY_MS
        return "<now>" if is_current_time else value

    def _assign_number(self, numbering: str, value: object) -> str:
        """Return the placeholder of a generated value, such as `<2>`. A new value gets the next number."""
        numbers = self._numberings.setdefault(numbering, {})
        number = numbers.setdefault(value, len(numbers) + 1)
        return f"<{number}>"

    def _is_foreign(self, entry: object) -> bool:
        """Return whether an entry of a listing belongs to another scenario."""
        if isinstance(entry, ListedGroup):
            return self._prefix not in entry.group_id

        for field_name in IDENTIFYING_FIELDS:
            name = getattr(entry, field_name, None)
            if isinstance(name, str) and name.startswith(COMMON_PREFIX) and self._prefix not in name:
                return True
        return False

    def _describe_batches(self, data: bytes) -> list[Fields]:
        """Describe record batches. Kafka may end them with an incomplete batch, which clients ignore."""
        descriptions: list[Fields] = []
        while True:
            size = envelope.LENGTH_FIELD_END + int.from_bytes(data[BATCH_LENGTH_FIELD])
            if len(data) < size:
                return descriptions

            base_offset, _, leader_epoch, _, _ = envelope.PREFIX.unpack_from(data)
            fields = envelope.FIELDS.unpack_from(data, envelope.PREFIX_SIZE)
            attributes, last_offset_delta, _, max_timestamp, producer_id, epoch, sequence, _ = fields
            description = {
                "offsets": f"{base_offset}-{base_offset + last_offset_delta}",
                "leader_epoch": leader_epoch,
                "attributes": attributes,
                "max_timestamp": self._normalize_scalar("timestamp", max_timestamp),
                "producer": self._normalize_scalar("producer_id", producer_id),
                "epoch": epoch,
                "sequence": sequence,
                "payload": zlib.crc32(data[envelope.HEADER_SIZE : size]),
            }
            descriptions.append(description)
            data = data[size:]


def _sort_key(entry: Any) -> str:
    """Order the entries of an array by their identifying fields first, and then by their whole content."""
    identity = []
    if isinstance(entry, dict):
        identity = [entry[name] for name in IDENTIFYING_FIELDS if name in entry]
    return json.dumps([identity, entry])


def _error_codes(value: Any) -> set[int]:
    """Return the error codes at all levels of a response."""
    codes: set[int] = set()
    if isinstance(value, list | tuple):
        for entry in value:
            codes |= _error_codes(entry)
    elif isinstance(value, Struct):
        for name, field_value in vars(value).items():
            if name.endswith("error_code"):
                codes.add(field_value)
            else:
                codes |= _error_codes(field_value)
    return codes


def _build(kind: Type, value: Any) -> Any:
    """Build a request, or a part of one, of the type `kind` from plain data."""
    if isinstance(kind, Array) and value is not None:
        return [_build(kind.item, entry) for entry in value]
    if not isinstance(kind, type) or not isinstance(value, Mapping):
        return value

    fields = {field.name: field for field in fields_of(kind)}
    data = dict(value)
    if isinstance(data.get("topic"), Topic):
        # The entry comes from `Topic.with_`. Fill in whichever fields this struct has to identify a topic.
        topic = data.pop("topic")
        identifiers = {"name": topic.name, "topic": topic.name, "topic_name": topic.name, "topic_id": topic.id}
        for name, identifier in identifiers.items():
            if name in fields:
                data.setdefault(name, identifier)

    arguments = {name: _build(fields[name].type, field_value) for name, field_value in data.items()}
    for name, field in fields.items():
        if field.default is MISSING and name not in arguments:
            arguments[name] = EMPTY_VALUES.get(type(field.type), 0)
    return kind(**arguments)


def batch(
    count: int = 1,
    producer: tuple[int, int] = (-1, -1),
    sequence: int = -1,
    *,
    keys: Sequence[bytes | None] | None = None,
    payload: bytes | None = None,
    **header: int,
) -> bytes:
    """Return a batch of `count` records that are a millisecond apart.

    `producer` is an id and an epoch. `payload` and `header` replace parts of the batch, and may make it invalid.
    """
    if payload is None:
        timestamp_deltas = list(range(count))
        payload = kafka_v2.pack([b"value"] * count, keys, timestamp_deltas)

    base_timestamp = header.get("timestamp", NOON)
    fields = envelope.FIELDS.pack(
        header.get("attributes", 0),
        header.get("last_offset_delta", count - 1),
        base_timestamp,
        header.get("max_timestamp", base_timestamp + count - 1),
        *producer,
        sequence,
        count,
    )

    leader_epoch = -1
    prefix = envelope.PREFIX.pack(
        header.get("base_offset", 0),
        envelope.LENGTH_OVERHEAD + len(payload),
        leader_epoch,
        header.get("magic", envelope.MAGIC_V2),
        header.get("crc", crc32c(fields, payload)),
    )
    return prefix + fields + payload


def versions(api: str) -> range:
    """Return all versions of an API that kafkalite knows."""
    definition = APIS_BY_NAME[api]
    return range(definition.first, definition.last + 1)


def full_label(label: str, api: str, version: int | None) -> str:
    """Return the name of a request in the recordings, such as `Produce v13 unknown topic`."""
    if version is None:
        version = APIS_BY_NAME[api].last
    return f"{api} v{version} {label}"
