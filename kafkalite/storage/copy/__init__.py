"""Copying records: a backup, the pieces of a continuous backup, and `repartition`."""
