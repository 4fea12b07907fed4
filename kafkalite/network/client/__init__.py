"""The backend on a Kafka connection: `kafkalite.connect("kafka://host:9092")`. It has no public classes.

`backend.calls.allowance()` is the number of seconds that the application's current call may still wait for the cluster.

Modules:

    backend        combines the next two, according to what the cluster supports
    kafka/         what works on any Kafka cluster
    native/        what works only on a kafkalite server
    failure        translates errors

    connection     sends the requests that the client library cannot
    sasl           logs in on that connection
    offsets        sends ListOffsets on it
    dead_members   leaves a group for members whose processes have exited

Terms:

    *client library*   confluent-kafka, and librdkafka below it.
    *broker link*      One socket to a broker, which carries one request at a time.

From `network` this package borrows extension API and leader.
"""
