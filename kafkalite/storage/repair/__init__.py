"""Checking a store, and rebuilding a closed one from its journal: `repair` and `vacuum`.

Modules:

    check          proves that the index matches the journal

    damaged_files  finds the segments of a damaged store
    salvage        finds its intact and its lost records
    lost_outcomes  decides the transactions whose markers are lost
    repair         replaces a damaged store by what was salvaged

    vacuum         purges and shrinks a closed store

    sole_access    keeps other processes out of a closed store
    writer         writes the store that replaces it

Filler, clean end, copy, purge and the terms for the journal are from `storage`. Envelope, sealed and marker are from
`formats`.
"""
