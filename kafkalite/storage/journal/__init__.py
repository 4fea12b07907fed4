"""A store's files: the journal with its segments and frames, the superblock, and their location.

Modules:

    frame            the format of a frame
    segment          the format of a segment, and its region in a directory or a single file
    journal          writes, reads, flushes and scans frames
    superblock       the format of the superblock

    place            the names of a store's files
    own_files        tells a store's files from a user's that have the same names
    index_directory  the index directory of a single-file store
    upload_state     the file that says what a continuous backup still needs
    replacement      replaces a closed store by another one
    mounts           refuses mounts that only seem to share a store
    unwritable       reads a store that this process may not write

The terms for the journal, such as frame, chain and link, are from `storage`. Position is from `formats`, and the names
of the locks are from `system`.
"""
