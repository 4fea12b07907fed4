"""Replication: hosts that hold the same journal, one of which is the leader."""
