"""The differential suite: the same requests go to kafkalite and to Apache Kafka, and all response fields are compared.

    probe         sends a scenario's requests to any broker, and normalizes the responses
    logs, groups, share_groups, migration, transactions, admin, every_version
                  the scenarios
    constants     names for the protocol's numbers
    suite         runs them, stores Kafka's responses in `recordings`, and compares
    known         the differences that remain, each with its reason

A *scenario* is a function that sends requests through a `Probe`. The recordings contain its labels, and the names that
it gets from `Probe.name`, which are numbered. Changing a label, or the order of new names, needs a new recording.

Unit and integration tests compare kafkalite with the recordings. `tests/soak` compares the recordings with Kafka.
"""
