"""The engine: one journal for all partitions, an index derived from it, and the locks between processes.

Modules:

    journal/          the files: segments, frames and the superblock
    index/            the LMDB tables that are derived from the journal
    engine            one open store in one process; the entry point for other packages

    commit            queues and appends operations, which is the only way to write
    commit_group      builds and writes what one transaction appends
    tail              what a process remembers between its commits
    operations        the kinds of operations that the store itself commits
    preconditions     checks an operation's expectations
    append_rules      the topic settings that restrict an append
    prepared          decodes what a commit needs before it takes WRITE
    flush             makes commits durable, and publishes them

    snapshot          the index as other packages see it
    batch_reads       reads a batch that the cleaner may move meanwhile
    changes           which logs have changed since a reader last checked

    internal_logs     the rows that the records of internal logs set
    state_records     those rows, decoded
    catalog           the format of the facts
    catalog_changes   creates, alters and deletes topics
    group_config      the settings of groups
    access/           users, ACLs and quotas
    delayed           the log of scheduled records
    delay_timer       delivers them when they are due
    old_defaults      lifts the retention that an earlier release gave to dead letters and failed tasks

    opening/          opens and closes a store, and decides whether to trust its index
    old_format        migrates a store of an earlier format before it is written to
    migration/        reads that format, and rewrites the store
    first_write       marks a cleanly closed store as open
    recovery          derives the index from the journal
    validation        checks what a journal says
    rebuild_progress  reports how far a rebuild is

    space_rules       how far the files may grow, as pure functions
    space             applies those rules
    allocator         prepares segments, and makes room
    tombstones        recognizes a commit that only deletes keys
    free_space        free space as a precondition
    cleaner/          retention, compaction, and freeing segments

    stats             counts records and operations
    disk_usage        what the disk space is used for
    copy/             backups and repartitioning
    repair/           check, repair and vacuum
    replica/          the engine's part in replication
    withdrawal        stops the readers of a replica that was replaced

Terms:

    *journal*           The sequence of all commits, for all logs together. Everything else is derived from it.
    *segment*           A numbered piece of the journal: a file, or a range of a single-file store.
    *region*            The bytes of a file that hold a segment, or are set aside for one.
    *frame*             One record batch in the journal, with its checksums.
    *chain*             A frame's checksum, which also covers the chain of the frame before it.
    *tail*              The position at which the journal ends.
    *durable*           On disk. Everything before the durable position is.
    *published*         Visible to readers. Everything before the published position is.
    *flusher*           The thread that flushes the journal for all that wait, in any process.
    *roll*              The journal's move to its next segment.
    *spare*             The next segment, prepared before the roll.
    *link*              A field of a segment's header that leads past freed segments, to the last earlier one that
                        remains.
    *journal path*      The segments that count. Each header names where the one before it ends.
    *headless*          Said of a segment without a valid header.
    *era*               The time from one rebuild of the index, or one new leader, to the next. Its number is the leader
                        epoch.
    *superblock*        The store's header. It has two halves, which are written in turn.
    *clean end*         The tail and its chain, as the superblock has them from a clean close until the next write.
    *index directory*   The directory with everything that is derived or volatile.
    *mount record*      An empty file there, whose name says through which mount the store is in use.
    *withdrawn*         Said of a replica whose directory was replaced, and must no longer be read.

    *row*               A key and its value in the index.
    *stale row*         A row about removed records or a deleted topic, which has no effect and awaits deletion.
    *checkpoint*        The index as of one moment, in a file from which a rebuild can continue.
    *recovery work*     An estimate of how long a rebuild would take for some commits.
    *internal log*      One of the store's own logs, whose records also set rows.
    *state row*         The row with the last value of a key in one of the internal logs 1 to 4.
    *catalog*           Internal log 0, with the topics, settings, users and ACLs.
    *fact*              A record of the catalog. The last one of each key applies.
    *catalog version*   The catalog's end offset at the last change of topics or settings.
    *unchosen*          Said of a topic that has one partition only because no caller has asked for a number.
    *key token*         A record's key as the key index stores it: the key itself, or shortened if it is long.
    *key entry*         The offset of one record in the key index.
    *part*              One of the small batches into which a large one is split, in a topic with a key index.

    *live*              Said of a batch that readers can reach.
    *dead*              Said of a batch that is not live, and of a segment without a live batch.
    *copy*              A batch that the cleaner has appended to replace others, with the same offsets.
    *merged*            Said of small batches that were joined into one compressed copy.
    *ledger*            The tables of the index from which the cleaner knows its work.
    *totals*            A log's row in the ledger: how far its batches are counted, their bytes, and the cleaner's
                        progress.
    *segment share*     The bytes that one log occupies in one segment, according to the ledger.
    *replacement hint*  A pair of offsets in the totals: how far to read to make up for records that compaction removed.
    *chunk*             A bounded piece of a long job, after which other work can run.
    *retain*            To keep a segment because a backup, a check or a replica still has to read it.
    *evict*             To free a retained segment anyway, as the last resort of a full store. Its reader restarts.
    *purge*             To erase the bytes of removed records from all files.
    *filler*            An empty batch that a repair puts in place of lost offsets.

    *bound*             A store's `max_store_bytes`. Without one, only the disk limits the store.
    *reserve*           The space that appends must leave, so that a full store can still be emptied. An operation's
                        `Priority` says how much of it that may use, from none (APPEND) to all (FREEING).
    *grant*             Space that counts as used, for a segment or checkpoint that is not written yet.

Position, envelope, sealed and marker are terms of `formats`. The shared page and the names of the locks, such as WRITE,
are from `system`. Log, log id, log range, operation, expectation, scheduled and schedule id are from `backend`, and
leader and follower from `network`.
"""
