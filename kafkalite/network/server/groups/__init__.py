"""The group coordinator: classic groups, consumer groups and share groups with Kafka clients as members."""
