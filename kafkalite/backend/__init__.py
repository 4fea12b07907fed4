"""The values that the API, the backends and the engine exchange, and the rules for them. Nothing here opens a store.

Modules:

    protocols         what the API requires of a backend
    calls             the caller's timeout, which limits each request to a server

    topic_state       a topic's state, and the rules for its name and partitions
    encoder           turns users' records into sealed batches
    operation         an atomic commit as a value
    commit_limit      the limit on its size
    scheduled         the stored form of a scheduled record

    catch_up          reads a compacted topic to its end while the cleaner runs
    partition_order   the order in which a new member visits its partitions
    turns             how long it stays with one of them
    read_limits       how much memory a worker's member may use
    skips             what a group does about records that were removed unread
    dead_letter       the append that writes a dead letter

    offsets           the checks of committed offsets
    retry_note        an offset's metadata while a pool retries its record
    wait_notes        an offset's metadata while a batch fills or a call is slow

    credentials       the rules for user names and passwords
    acls              the rules for ACLs

Terms:

    *backend*              What the API runs on: an engine in this process, or a connection to a cluster.
    *log*                  The batches of one partition, or of one kind of internal state.
    *log id*               A log's number, which a store never reuses.
    *log range*            Consecutive log ids, as [first log id, count].
    *operation*            One atomic commit of batches to any number of logs, and then its outcome.
    *expectation*          A precondition of an operation: the offset of a key's last record, or a log's end.
    *claim*                To take a transactional id, which fences its previous producer.
    *scheduled*            Of a record: committed now, but appended to its topic only when it is due.
    *schedule id*          The name by which a scheduled record is canceled.
    *ends*                 The offsets before which a read stops, by partition. With None, it never stops.
    *overtake*             Of compaction: to remove an unread record in favor of one after the reader's end.
    *lap*                  A read up to fixed ends. A reader that was overtaken needs another one.
    *confirm*              To count a delivered record as processed, so that its offset may be committed.
    *confirmed position*   The offset in a partition before which a member has confirmed all records.
    *in flight*            Of a record: delivered, and not yet confirmed or acknowledged.
    *exchange*             One call that writes a share group member's acknowledgements, and acquires records for it.
    *archived*             Of a record in a share group: given up, because it was rejected or is out of deliveries.

From `formats` this package borrows raw, format, column, seal, position, marker and dead letter; from `storage`,
journal, published, catalog version and row; and from `local`, backlog, gap and key page.
"""
