"""A schema registry: Confluent's REST API for Avro, JSON Schema and Protobuf, kept in a store's topic `_schemas`.

    import kafkalite
    from kafkalite.registry import Registry

    with kafkalite.connect("shop.klite") as store, Registry(store) as registry:
        print(registry.url)

`api` computes a response and the records to append from the state of all subjects. `schema_log` derives that state from
the topic, and appends the records conditionally, so all registries on one store assign the same ids. The record format
is that of Confluent's registry, so the topic can be mirrored in either direction.

This package needs the extra `registry`.
"""

from kafkalite.runtime.extras import Extra

with Extra("the schema registry", "registry", error=ModuleNotFoundError):
    from kafkalite.registry.server import Registry

__all__ = ["Registry"]
