"""The codec for Kafka's message schemas, and the records of the internal logs, which are written in them.

Modules:

    fields              how a message is described
    message             messages as bytes
    encoder             compiles a description into a function that writes it
    decoder             compiles a description into a function that reads it
    source              builds the Python source of those functions

    record              the layout that all records of the internal logs share
    internal_records    the records of offsets, transactions and share partitions
    group_records       the records of groups and their members
    consumer_protocol   subscriptions and assignments in classic groups

Terms:

    *flexible*   Of a message's version: it writes lengths as varints, and has tagged fields (KIP-482).

From `backend` this package borrows log and log id.
"""
