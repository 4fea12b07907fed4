"""Record batches as bytes: one envelope (Kafka's v2 batch header) and two kinds of payload. No disk, no clock."""
