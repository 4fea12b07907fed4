"""The parts of `ConsumerGroup` and `ShareGroup`."""
