"""The components of producers and transactions.

Modules:

    builder         the open batches of one topic
    pending_batch   a batch, from its first record to its outcome
    buffer          opens and seals a producer's batches
    commit_queue    commits a producer's sealed batches in order
    pacing          when a busy sender commits overdue batches itself
    delivery        the future that `send` returns
    pending_group   the batches of one `send_many`
    failures        the failed records, until the program knows of them
    callbacks       runs the callbacks of deliveries

    appends         the commits of `append` and `append_many`
    bulk            reads the columns of `send_many`
    tables          converts the argument of `append_table`
    dropped_fields  finds the columns that a handle's class would lose
    record_columns  finds the columns of a table that are metadata from `to_arrow`
    delays          the arguments and ids of scheduled records

    transaction_batches  the records of a transaction, and the limit on their size
    topic_view           a topic as one transaction sees it
    scans                the ends of the partitions that a transaction has scanned

    unstored_sends  keeps groups from passing an unstored send
    send_owners     which attempt has sent a record
    write_order     stores the earlier sends that a read or a write could notice
    producer_order  keeps the order of a thread's or task's sends through several producers

The terms for sends are those of `api`. Column and seal are from `formats`, and expectation and scheduled from
`backend`.
"""
