"""What works on any Kafka cluster, through confluent-kafka.

Modules:

    cluster             creates the client library's clients, and sends admin requests
    hanging_calls       a timeout for its calls that can hang

    topics              creates, describes and changes topics
    settings            a topic's settings, with defaults and documentation
    admin               groups, users and ACLs

    writer              the backend's `Writer`
    transactional_ids   whether an id has expired
    reader              the backend's `Reader`
    member/             the backend's `Member`
    share_consumer      the backend's `ShareMember`

From `network.client` this package borrows client library; from `network`, in doubt; from `backend`, ends, confirmed
position and exchange; and from `formats`, run.
"""
