"""The LMDB index that is derived from the journal: its tables, its memory map, and its checkpoints.

Modules:

    database       the LMDB environment of one process, and its transactions
    index          the formats of the rows, and searches among them
    producers      the state of idempotent producers
    key_index      the offsets of each key's records
    zones          where a log's late records are
    secondary      secondary indexes and sums
    ledger         the cleaner's tables
    replacements   the replacement hints
    deletions      the deletion hints, for the scans of transactions
    stale_rows     which rows have no effect anymore

    checkpoint     takes and loads checkpoints
    key_recovery   completes the key index after a rebuild

    index_map      grows LMDB's memory map
    reader_table   one of LMDB's lock files
    reader_tables  connects the lock files of several containers
    environment    replaces LMDB's locks where they are named semaphores

Terms:

    *slot*      The place of one read transaction in LMDB's table of readers.
    *stand-in*  The first slot of such a table, which represents the readers of all other tables.

Row, checkpoint, ledger, key token, key entry and the terms for the journal are from `storage`. WRITE and the shared
page are from `system`.
"""
