"""Kafka's network protocol as data: the messages of each API, their headers, and the error codes."""
