"""What works on any Kafka cluster, through confluent-kafka."""
