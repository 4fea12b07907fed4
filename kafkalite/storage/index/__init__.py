"""The LMDB index that is derived from the journal: its tables, its memory map, and its checkpoints."""
