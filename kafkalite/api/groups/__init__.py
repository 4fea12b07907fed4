"""The components of `ConsumerGroup` and `ShareGroup`.

Modules:

    subscription  validates the arguments of a consumer group
    session       its membership, its callbacks and its lock
    positions     confirming, committing, seeking and rewinding
    fetcher       waiting for records, and decoding them
    transactions  the offsets that a transaction commits
    in_flight     the records that its member is delivering
    batch_timer   when a partition's batch is due

    acquisitions  the records that a share group's member has acquired
    failed_jobs   the dead letter topic of a job queue

    progress      which records of a list or batch count as processed, in either kind of group
    loops         the program's loops over a list or batch
    closer        who has closed a member of either kind

Ready record and unstored send are terms of `api`. Run is from `formats`, and confirm, in flight and exchange from
`backend`.
"""
