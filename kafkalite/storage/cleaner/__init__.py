"""Retention and compaction, and freeing the disk space of removed records.

Modules:

    cleaner              the phases of a cleaning
    scheduler            when a cleaning is due
    published            scans the index in chunks
    changed_logs         brings the ledger up to date
    timestamps           lowers maximum timestamps after a removal

    retention            which records a topic no longer has to keep
    key_index_size       measures a key index for `retention_bytes`
    log_start            raises a log start offset
    compaction           keeps the latest record of each key
    lagging_groups       keeps tombstones for the groups that have not read them
    key_deletion         removes all records of one key
    key_search           finds a key's scheduled records and dead letters
    producer_expiration  forgets idle producer ids and transactional ids

    merging              joins small batches
    splitting            splits large batches of a log with a key index
    key_rows             builds a key index for existing records

    segment_space        empties and frees segments
    purge                erases the bytes of removed records

Terms:

    *sweep*  A pass over all rows of one kind, such as all producers, to find those that can be deleted.

Copy, ledger, totals, live, dead, chunk, retain, evict and the terms for the journal are from `storage`. CLEANER,
INDEXING and WRITE are locks of `system`.
"""
