"""The blocking API. It validates arguments, and delegates to a backend.

Modules:

    connect         opens a store, and chooses its backend
    store           `Store`, which creates all other objects
    handle          the state that a store shares with them
    rules           the kinds of calls, and what each does about earlier sends and transactions
    admin           the administrative calls
    topic           `Topic`: appends and reads

    topic_reads     chooses the reader for a read
    positions       turns `start` and `until` into offsets
    periods         selects records by their timestamps
    batches         deserializes what a backend returns
    history         reads the records of one key
    tail            finds the last records of each partition
    reverse         reads from the newest record to the oldest
    schedule        lists the scheduled records
    key_list        lists the keys of a topic
    checked_reads   makes a read count in the transaction that consumes it
    following       waits for the new records of one key

    producer        `Producer`: sends in batches
    transaction     `Transaction`: commits records and offsets atomically
    enclosing       which transactions enclose the running code
    own_writes      the direct writes of a task, which must not make it conflict
    writing/        the components of producers and transactions

    consumer_group  `ConsumerGroup`
    share_group     `ShareGroup`, the job queue
    groups/         the components of both
    retries         the exceptions with which a handler controls its retry
    dead_letters    lists and resends dead letters

    projection      `Projection`: applies a topic to the user's database
    projection_position
                    how far a projection has come, and whether the topic still matches that
    read_model      the transactions of that database, for each driver

    query_result    the result of an SQL query
    export/         Arrow tables and files
    display         tables for `repr` and Jupyter

    interception    runs the interceptors
    framework       the internal interface to transactions
    options         the types of keyword arguments
    handlers        the types of a pool's handlers

Terms:

    *encoder*        The object that serializes and validates a topic's records, and chooses their partitions.
    *plain record*   A record with only a value, and perhaps a key.
    *lazy*           Of a column: it runs the program's code for each item, as a generator does. A lazy send is a
                     `send_many` with such a column.
    *record token*   The object that identifies a sent record in its batch: a number, or its schedule id.
    *record row*     The fields of one record side by side, as opposed to columns. An open batch holds these.
    *unstored send*  A send whose records are not committed yet. No group of its process stores progress past it.
    *taken*          Of a failed send's error: the program has got it from `result()` or `exception()`, outside a
                     callback.
    *send owner*     The attempt of a worker pool that has sent a record.
    *direct write*   A write without a producer.
    *kind*           The two rules that a public method declares: for earlier sends, and inside a transaction.
    *enclose*        A transaction encloses the code in its `with` block, or in its transactional handler.
    *requester*      An object that identifies one loop over a consumer group.
    *rewind*         To reset a member's confirmed positions to the committed offsets.
    *ready record*   A record that a share group's member has acquired, and not yet delivered to the program.
    *scan*           A read of whole partitions, up to their current ends.
    *key history*    All records of one key, found through the key index.
    *key follower*   A reader that waits for the new records of one key.

Raw, format, column, run, seal and dead letter are terms of `formats`. Backend, log, log id, expectation, scheduled,
schedule id, ends, overtake, lap, confirm, confirmed position, in flight and archived are from `backend`. Chunk is from
`storage`, lookup from `local`, and attempt from `workers`.
"""
