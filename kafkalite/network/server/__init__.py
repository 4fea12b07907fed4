"""The Kafka protocol server: handles Kafka clients' requests with the engine and the group state machines.

Modules:

    server             `Server`, and the thread of its event loop
    listener           accepts connections
    connection         handles one client's requests in order
    request_stream     the bytes of a connection
    broker             the state that all connections share

    apis/              the handlers, one module per API
    endpoint           the decorator that declares a handler
    call               the context of a request
    limits             what a request may cost
    error_code         maps errors to Kafka's codes
    extensions         what the handlers of the extension APIs share

    logs/              reads and appends for clients
    groups/            the group coordinator
    security/          TLS, authentication, authorization and quotas
    configs            settings as Kafka clients see them
    cluster_metadata   the brokers that Kafka clients see
    forwarding         relays a follower's requests to the leader

    monitoring         what a broker counts and reports
    http/              the HTTP ports
    controlled         a broker for tests that fails on demand
    faults             the failures that it injects

Terms:

    *trusted connection*   One that has logged in, or any if the store has no users.
    *repeat*               A commit that an earlier request has already stored.
    *lone letter*          A commit of one dead letter and the offset that skips its record.
    *health probe*         An HTTP request that asks whether the server is alive or ready.

From `network` this package borrows extension API, leader and follower; from `local`, embedded and Kafka client; from
`storage`, catalog version; from `formats`, budget and dead letter; and from `system`, SERVER.
"""
