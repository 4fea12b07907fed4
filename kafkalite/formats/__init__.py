"""Formats of records, protocol messages and user values.

These modules read no clock, and do no I/O except to run protoc.

Modules:

    records/    record batches as bytes
    codec/      Kafka's message schemas, and the records of the internal logs
    addresses   the constants that locate data in a store
    shapes      validates untrusted MessagePack values
    position_groups  the ids of the groups that only show how far a mirror or a projection has come

    serde/      converts users' keys and values to and from bytes
    avro        decodes Avro
    protobuf/   Protobuf schemas and messages
    decoded     the limits on untrusted decoded values

    tables/     records as Arrow tables
    row_text    a query's results as text, JSON and CSV

Terms:

    *position*   A byte address in the journal.
    *raw*        Of a key or value: serialized.
    *format*     The name of the encoding that a serde writes, such as "json".
    *column*     One field of many records, such as their keys.

From `storage` this package borrows journal and segment, and from `backend`, log.
"""
