"""Migration: rewrites a store of format 1 in the current format. No other package can read format 1.

Frames and record batches are the same in both formats, but a frame's chain covers its position and its segment's
header, which differs. So each frame is written again, into a store that replaces the old one, as in a repair.

Modules:

    old_journal  reads the segments of format 1
    records      converts the internal records that have changed
    migrate      writes the new store, and puts it in the old one's place
"""
