"""The optional network layer. The embedded library works without this package, and imports it only on demand.

Modules:

    protocol/      Kafka's wire protocol as data, for the other three packages
    server/        serves a store to Kafka clients: `kafkalite.serve`
    client/        the backend of `kafkalite.connect("kafka://host:9092")`
    replication/   keeps the journal of one store on several hosts: `kafkalite cluster`

Terms:

    *extension API*   One of the requests that only kafkalite has: Commit, Lookup, Admin and Share.
    *receipt*         The producer id and epoch in the index by which a server recognizes a commit that it has stored.
    *in doubt*        Of a commit: its client has stopped waiting, but it may have been stored, or may still be.
    *leader*          The one host that appends to a store, and so leads all of its partitions.
    *follower*        A host that receives the leader's journal.
    *generation*      The number of a classic group's rebalance.

From `local` this package borrows embedded, Kafka client and classic group, and from `storage`, journal.
"""
