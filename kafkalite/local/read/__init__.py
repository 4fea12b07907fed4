"""Reads records without a group, by offset or by key.

Modules:

    log_reader   the batches of one log, from an offset on
    reader       several partitions and topics, in rotation
    table        the records of a key, and the last record of each key
    key_list     the keys of a topic, in pages
    time_ranges  the offsets that may have records before a time

From `local` this package borrows lookup, key page and abandoned; from `backend`, log and ends; from `storage`, frame,
row and published; and from `formats`, position, column, run, marker and budget.
"""
