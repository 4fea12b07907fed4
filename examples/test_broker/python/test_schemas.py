"""A new Avro field without a default is incompatible, because old records have no value for it."""

# ruff: noqa: D103

from confluent_kafka.schema_registry import Schema, SchemaRegistryClient

from kafkalite.registry import Registry


def test_a_field_without_a_default_breaks_old_records(kafkalite_registry: Registry) -> None:
    old_schema = Schema('{"type": "record", "name": "Order", "fields": []}', "AVRO")
    new_schema = Schema('{"type": "record", "name": "Order", "fields": [{"name": "item", "type": "string"}]}', "AVRO")

    with SchemaRegistryClient({"url": kafkalite_registry.url}) as registry:
        registry.register_schema("orders-value", old_schema)
        is_compatible = registry.test_compatibility("orders-value", new_schema)

    assert not is_compatible
