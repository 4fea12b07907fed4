"""Share groups (KIP-932): work queues over topics."""
