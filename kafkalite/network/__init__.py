"""The optional network layer. The embedded library works without this package, and imports it only on demand.

protocol/      Kafka's wire protocol as data, for the other three packages
server/        serves a store to Kafka clients: `kafkalite.serve`
client/        the backend of `kafkalite.connect("kafka://host:9092")`
replication/   keeps the journal of one store on several hosts: `kafkalite cluster`
"""
