"""Opening and closing a store: join other processes, trust the index, or rebuild it.

The superblock and the locks decide this, under RECOVER, before LMDB is opened:

    others have it open                       join them; nothing is rebuilt under them
    alone, closed cleanly, all matches        trust the index
    alone, open, same boot, mount, inodes     a process crashed: trust the index, and refuse a journal that lacks its
        and session                           last commit; records after that were never acknowledged
    alone, anything else                      rebuild the index from the journal
    nothing there                             create the store; the superblock is written last

A store keeps its clean end until a process writes to it (`storage.first_write`), so reading changes none of its bytes.

Modules:

    opener      the entry point, which calls the others in turn
    opened      the resources of an open store
    finding     the file that has the superblock
    creating    a new store
    trusting    whether the index can be used as it is
    rebuilding  a new index
    marking     writes the store's state into the superblock
    closing     releases the resources, and records a clean end

To get OPEN exclusively is to be alone. Variables call a superblock `block`, because `superblock` is the module.

Superblock, clean end, era and checkpoint are terms of `storage`. The names of the locks are from `system`.
"""
