"""The engine's part in replication: who may append, and how a follower applies the leader's journal."""
