"""Formats of records, protocol messages and user values. These modules do no I/O and read no clock."""
