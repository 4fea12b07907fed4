"""A compatibility check that would take minutes is aborted, so that the registry can serve other clients."""

import json
import urllib.error
import urllib.request
from collections.abc import Callable
from typing import Any

import pytest

import kafkalite
from kafkalite.registry import Registry


def avro(count: int) -> Any:
    enum = {"type": "enum", "name": "E", "symbols": [f"s{number}" for number in range(30_000)]}
    fields = [{"name": f"f{number}", "type": "E" if number else enum} for number in range(count)]
    return {"type": "record", "name": "R", "fields": fields}


def properties(each: Any) -> Any:
    return {"properties": {f"p{number}": each for number in range(3000)}}


SCHEMAS = {
    "AVRO": (avro(10_000), avro(9999)),
    "JSON": (
        {
            "properties": {
                f"p{number}": {"enum": [f"{number}-{field_number}" for field_number in range(20)]}
                for number in range(3000)
            }
        },
        properties({"$ref": "#/$defs/e"}) | {"$defs": {"e": {"anyOf": [*({"const": n} for n in range(9000)), True]}}},
    ),
}


@pytest.mark.parametrize("kind", SCHEMAS)
def test_an_expensive_comparison_is_refused(open_store: Callable[..., kafkalite.Store], kind: str) -> None:
    def register(schema: Any) -> None:
        body = json.dumps({"schemaType": kind, "schema": json.dumps(schema, separators=(",", ":"))}).encode()
        urllib.request.urlopen(f"{registry.url}/subjects/s/versions", body, 60).close()

    with Registry(open_store(":memory:"), port=0) as registry:
        register(SCHEMAS[kind][0])
        with pytest.raises(urllib.error.HTTPError) as refusal:
            register(SCHEMAS[kind][1])
        with refusal.value as response:
            assert response.code == 409
            assert b"too large" in response.read()
