"""Every message and version of the protocol's tables, against two other implementations of Kafka's protocol.

The same generated values go through kafkalite, kio and kafka-python, and the bytes have to be equal. kio has the names
of the fields as well. Without `--full` they try a few versions of each message.
"""

import dataclasses
import io
import re
from typing import Any, get_args

import kafka.protocol.admin
import kafka.protocol.consumer
import kafka.protocol.metadata
import kafka.protocol.producer
import kafka.protocol.sasl
import pytest
from kio.index import load_request_schema, load_response_schema
from kio.schema.index import api_key_map, schema_name_map
from kio.serial import entity_reader, entity_writer

from kafkalite.formats.codec.fields import Array, Struct, fields_of
from kafkalite.formats.codec.message import decode, encode
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis import APIS
from kafkalite.network.protocol.apis.api_versions import ApiVersionsResponse
from kafkalite.network.protocol.extension import FIRST_KEY
from kafkalite.system.platform import native
from tests.kit.messages import generated

KAFKA_PYTHON = {
    name: message
    for package in ("admin", "consumer", "metadata", "producer", "sasl")
    for name, message in vars(getattr(kafka.protocol, package)).items()
}


RENAMED = {("TxnOffsetCommitRequest", "generation_id_or_member_epoch"): "generation_id"}
"""Kafka's newer names for fields, with ours."""
KAFKA_APIS = [api for api in APIS.values() if api.key < FIRST_KEY]
MESSAGES = [pytest.param(api, kind, id=kind.__name__) for api in KAFKA_APIS for kind in (api.request, api.response)]
every_message = pytest.mark.parametrize(("api", "kind"), MESSAGES)
which_versions = pytest.mark.parametrize("which", ["few", pytest.param("all", marks=pytest.mark.full)])


def joined(message: Struct, version: int, api: Api) -> bytes:
    return b"".join(encode(message, version, is_flexible=version >= api.flexible))


def names(kind: type[Struct], version: int) -> list[Any]:
    """The names of all fields in the order of the wire, each followed by those inside it."""
    present = [field for field in fields_of(kind) if version in field.versions]
    return [(field.name.removesuffix("_ms"), inner_names(field.type, version)) for field in present]


def inner_names(kind: Any, version: int) -> list[Any]:
    kind = kind.item if isinstance(kind, Array) else kind
    return names(kind, version) if isinstance(kind, type) else []


def kio_names(schema: Any) -> list[Any]:
    return [(field.name, inner_kio_names(field.type)) for field in dataclasses.fields(schema)]


def inner_kio_names(hint: Any) -> list[Any]:
    """Of `Struct`, `Struct | None`, `tuple[Struct, ...]`, or a number."""
    kinds = [hint, *get_args(hint), *(inner for option in get_args(hint) for inner in get_args(option))]
    return next((kio_names(kind) for kind in kinds if dataclasses.is_dataclass(kind)), [])


def versions_of(api: Api, which: str) -> list[int]:
    every = range(api.first, api.last + 1)
    return [version for version in every if which == "all" or version in (api.first, api.flexible, api.last)]


@every_message
@which_versions
def test_kio_has_the_same_fields_and_bytes(api: Api, kind: type[Struct], which: str) -> None:
    load = load_request_schema if kind is api.request else load_response_schema
    known = schema_name_map[api_key_map[api.key]]
    if native.NAME == "Windows" and re.fullmatch(r"(\w+DelegationToken|DescribeTransactions)Response", kind.__name__):
        pytest.skip("kio cannot convert timestamps after the year 3000 on Windows")
    for version in known.keys() & versions_of(api, which):
        schema = load(api.key, version)
        expected_names = [(RENAMED.get((kind.__name__, name), name), inner) for name, inner in kio_names(schema)]
        assert names(kind, version) == expected_names
        for message in generated(kind, version):
            raw = joined(message, version, api)
            read, size = entity_reader(schema)(raw, 0)
            assert size == len(raw)
            again = io.BytesIO()
            entity_writer(schema)(again, read)
            assert again.getvalue() == raw


@pytest.mark.parametrize(("api", "kind"), [case for case in MESSAGES if case.id in KAFKA_PYTHON])
@which_versions
def test_kafka_python_has_the_same_bytes(api: Api, kind: type[Struct], which: str) -> None:
    for version in versions_of(api, which):
        for message in generated(kind, version):
            if kind is ApiVersionsResponse:
                message.error_code = 0  # with an error kafka-python reads version 0
            raw = joined(message, version, api)
            read = KAFKA_PYTHON[kind.__name__].decode(raw, version=version)
            read._header = None
            assert read.encode(version=version) == raw


@every_message
@which_versions
def test_round_trip(api: Api, kind: type[Struct], which: str) -> None:
    for version in versions_of(api, which):
        for message in generated(kind, version):
            raw = joined(message, version, api)
            assert decode(kind, raw, 0, version, is_flexible=version >= api.flexible) == (message, len(raw))


def test_kafka_python_covers_nearly_all_apis() -> None:
    names = {kind.__name__ for kind in (case.values[1] for case in MESSAGES)} - KAFKA_PYTHON.keys()
    assert {name for name in names if "Share" not in name and "DelegationToken" not in name} == {
        *("ConsumerGroupHeartbeatRequest", "ConsumerGroupHeartbeatResponse"),
        *("ConsumerGroupDescribeRequest", "ConsumerGroupDescribeResponse"),
    }
