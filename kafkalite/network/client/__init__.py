"""The backend on a Kafka connection: `kafkalite.connect("kafka://host:9092")`. It has no public classes."""
