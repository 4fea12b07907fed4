"""Small schemas and values cannot expand to large ones."""

import json
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from kafkalite.errors import DeserializationError
from kafkalite.formats import avro
from kafkalite.formats.protobuf import descriptors, values
from kafkalite.registry import Registry
from tests.unit.registry.kit import array, call, encoded, record

LONG = "n" * 50_000


@pytest.mark.parametrize("names", [{"namespace": LONG}, {"name": f"{LONG}.R"}], ids=["namespace", "name"])
def test_an_avro_namespace_is_not_copied_without_limit(registry: Registry, names: dict[str, str]) -> None:
    types = {f"f{number}": {"type": "fixed", "name": f"t{number}", "size": 1} for number in range(200)}
    text = json.dumps(record(**types) | names)
    for path in ("/subjects/s/versions", "/compatibility/subjects/s/versions"):
        status, answer = call(registry, "POST", path, {"schema": text})
        assert status == 422
        assert "shorten them" in answer["message"]
    with pytest.raises(ValueError, match="shorten them"):
        avro.parse(text, ())


@pytest.mark.parametrize(
    ("schema", "value"),
    [
        (array(record(**{LONG: "boolean"})), [{LONG: True}] * 100),
        (array({"type": "enum", "name": "E", "symbols": [LONG]}), [LONG] * 100),
        (record(padding="bytes", items=array("null")), {"padding": bytes(100_000), "items": [None] * 500_000}),
    ],
    ids=["field", "symbol", "padded"],
)
def test_an_avro_value_has_a_limit(schema: Any, value: Any) -> None:
    with pytest.raises(DeserializationError, match=r"more than \d+ values"):
        avro.reader(*avro.parse(json.dumps(schema), ()))(encoded(schema, value))


def loaded(names: list[str], package: str = "p") -> Any:
    """A schema whose message has a list of itself, and integers with these names."""
    file = FileDescriptorProto(name="f", package=package, syntax="proto3")
    message = file.message_type.add(name="M")
    message.field.add(name="items", number=1, type="TYPE_MESSAGE", type_name="M", label="LABEL_REPEATED")
    for number, name in enumerate(names, 2):
        message.field.add(name=name, number=number, type="TYPE_INT32", label="LABEL_OPTIONAL")
    return values.message_at(descriptors.load(descriptors.encode(file), ()), (0,))


def test_a_protobuf_schema_and_value_have_limits() -> None:
    with pytest.raises(ValueError, match="shorten them"):
        loaded([f"f{number}" for number in range(100)], LONG)
    read = values.reader(loaded([LONG]))
    assert len(read(b"\0" + b"\n\0" * 10)["items"]) == 10
    with pytest.raises(DeserializationError, match=r"more than \d+ values"):
        read(b"\0" + b"\n\0" * 1000)
    with pytest.raises(DeserializationError, match=r"more than \d+ fields"):
        values.reader(loaded([f"f{number}" for number in range(1000)]))(b"\0" + b"\n\0" * 500_000)
