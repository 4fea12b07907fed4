"""Transactions: records and offsets that are committed atomically."""
