"""Reading and appending on behalf of clients: topics, partitions, producers and transactions.

Modules:

    topics           finds topics by name or id
    partition_log    appends, fetches and searches batches
    leader_epoch     lets clients detect lost records

    produce_rules    the topic settings that apply to a client's batch
    producer_order   keeps a producer's batches in order after a refusal
    transactions     the transactions of Kafka clients

    commits          applies the commits of the Commit API exactly once
    dead_letters     recognizes the dead letters among them

From `network` this package borrows receipt; from `network.server`, lone letter; from `backend`, log and claim; from
`storage`, era, published and reserve; and from `formats`, run, tiny batch, marker and dead letter.
"""
