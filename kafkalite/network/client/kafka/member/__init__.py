"""A member of a consumer group of any Kafka cluster. The key of a partition is its topic and number.

Modules, each of which uses only those below it:

    member         `KafkaMember`, the backend's `Member`
    ends           whether a read has reached its ends
    fetcher        polls the client library, and handles its messages and events
    rebalance      starts and releases partitions
    commits        commits offsets
    resets         moves partitions that are out of range, or whose topic was replaced
    flow           seeks and pauses partitions in the client library
    delivery       chooses the buffered records to deliver, and those to discard

    topics         the subscribed topics, and where their partitions start
    partitions     the state of each owned partition
    client         the client library's consumer
    settings       its settings, and the choice of the rebalance protocol
    fetch_size     how much a pool's worker fetches
    fetch_buffer   the records that are fetched and not delivered

Terms:

    *replaced topic*  One that was deleted, perhaps to be created again with the same name and another id.
    *suspended*       Said of a partition whose newest records were discarded, because the buffer was full. It is not
                      fetched until those records are the next to deliver.

From `network.client` this package borrows client library; from `backend`, ends and confirmed position; and from
`formats`, run.
"""
