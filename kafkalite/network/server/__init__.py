"""The Kafka protocol server: handles Kafka clients' requests with the engine and the group state machines."""
