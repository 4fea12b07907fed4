"""Copying records: a backup, the pieces of a continuous backup, and `repartition`.

Modules:

    retained     reads the journal while the cleaner runs
    backup       copies a store as of one moment
    shipping     reads a journal in pieces, and builds a store from them
    repartition  copies a topic into another number of partitions

Retain, evict, clean end and the terms for the journal are from `storage`. Log is from `backend`.
"""
