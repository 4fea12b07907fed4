"""Kafka's message schemas as data, and the records of the internal logs written in them."""
