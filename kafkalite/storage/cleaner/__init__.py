"""Retention and compaction, and freeing the disk space of removed records."""
