"""The codec for Kafka's message schemas, and the records of the internal logs, which are written in them."""
