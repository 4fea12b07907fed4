"""The backend on a storage engine in this process.

Modules:

    backend         implements `backend.protocols` with the modules below
    writer          commits to the engine
    transactions/   atomic commits of records and offsets, and transactional ids

    read/           reads by offset and by key
    groups/         consumer groups
    share_groups/   share groups

    cleaning        starts the cleaner, and gives it its view of groups
    vacuum          gives a vacuum the same view
    files           the engine, for work on a store's files

Terms:

    *embedded*       Of a producer, reader or member: its process has opened the store itself.
    *Kafka client*   A program that connects to a server with one of Kafka's client libraries.
    *step*           One transition of the state machine of a group, a share partition or a transactional id.
    *lookup*         One search of the index for batches, by offset or by key, in a short snapshot.
    *key page*       As many of a key's records as one lookup returns.
    *gap*            A range of offsets without records to deliver.
    *backlog*        The records of a partition that wait to be read.
    *probe*          To check whether another member's process is alive.
    *abandoned*      Of a transaction: still open after its timeout.

From `backend` this package borrows log, log id and operation; from `storage`, journal, published and catalog; and from
`system`, WRITE.
"""
