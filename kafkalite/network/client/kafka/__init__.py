"""What works on any Kafka cluster, through confluent-kafka.

Modules:

    cluster          creates the client library's clients, and sends admin requests
    hanging_calls    a timeout for its calls that can hang

    topics           creates, describes and changes topics
    settings         a topic's settings, with defaults and documentation
    admin            groups, users and ACLs

    writer           the backend's `Writer`
    reader           the backend's `Reader`
    member           the backend's `Member`
    fetch_buffer     the records that a member has fetched and not delivered
    fetch_size       how much a pool's worker fetches
    share_consumer   the backend's `ShareMember`

From `network.client` this package borrows client library; from `network`, in doubt; from `backend`, ends, confirmed
position and exchange; and from `formats`, run.
"""
