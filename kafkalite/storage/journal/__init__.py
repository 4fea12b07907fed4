"""A store's files: the journal with its segments and frames, the superblock, and their location."""
