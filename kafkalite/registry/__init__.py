"""A schema registry: Confluent's REST API for Avro, JSON Schema and Protobuf, kept in a store's topic `_schemas`.

    import kafkalite
    from kafkalite.registry import Registry

    with kafkalite.connect("shop.klite") as store, Registry(store) as registry:
        print(registry.url)

Changes are appended conditionally, so all registries on one store assign the same ids. The record format
is that of Confluent's registry, so the topic can be mirrored in either direction.

This package needs the extra `registry`.

Modules:

    server              `Registry`, the HTTP server
    api                 computes a response, and the records to append
    api_error           errors, with Confluent's codes
    subjects            the state of all subjects, and the format of its records
    schema_log          reads that state from the topic, and appends to it
    schema              a schema of any type

    avro                validates and compares Avro schemas
    json_constraints    validates JSON Schemas, and translates them to constraints
    json_schema         compares those
    protobuf            compares Protobuf schemas
    protobuf_canonical  their canonical form
    protobuf_printer    writes one as a `.proto` file

Terms:

    *subject*              A name with a numbered list of schemas, its versions.
    *compatibility level*  The rule by which a new version must agree with earlier ones.
    *mode*                 The setting that says whether a subject may be changed.
    *soft deletion*        One that only hides a version. It may then be made permanent.
"""

from kafkalite.runtime.extras import Extra

with Extra("the schema registry", "registry", error=ModuleNotFoundError):
    from kafkalite.registry.server import Registry

__all__ = ["Registry"]
