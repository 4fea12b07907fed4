"""Checking a store, and rebuilding a closed one from its journal: `repair` and `vacuum`.

Modules:

    check          proves that the index matches the journal

    damaged_files  finds the segments of a damaged store
    salvage        finds its intact and its lost records
    lost_outcomes  decides the transactions whose markers are lost
    repair         writes what was salvaged into a new store

    vacuum         purges and shrinks a closed store

Filler, clean end, copy, purge and the terms for the journal are from `storage`. Envelope, sealed and marker are from
`formats`.
"""
