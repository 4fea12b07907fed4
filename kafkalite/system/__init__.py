"""The operating system: clocks, files, memory maps, locks, wake-ups and background threads.

Modules:

    platform      the protocol of a platform, and the choice of one
    platforms/    the system calls of each platform
    clock         reads the time, and sleeps
    backoff       exponential backoff

    disk          files, memory maps and file locks
    access        file permissions as values
    permissions   applies a store's permissions to its files
    descriptors   keeps files away from descriptors 0 to 2
    scratch       temporary directories
    network       sockets

    locks         a store's locks, and their order
    shared_page   the layout of the shared page
    member_file   the layout of a member file
    wakeup        waits until a log grows
    barrier       orders accesses to shared memory
    semaphores    named POSIX semaphores
    processes     identifies a process across containers
    machine       what all processes of a store must have in common

    lifecycle     guards each call against signal handlers
    main_thread   the state of that guard
    forking       resets what a forked child has inherited
    exiting       closes leaked objects, and open stores at exit
    signals       signals on all platforms
    background    the background thread
    health        whether a background service has died
    gil           shortens the switch interval for a server
    greenlets     support for gevent
    loop/         support for asyncio

    process_tree  kills a process with its descendants
    windows_jobs  the job objects for that on Windows
    reaper        kills the processes that a parent leaves behind
    init_process  the duties of PID 1
    streams       the standard streams of the command line
    log_lines     the log of a long-running command

Terms:

    *fault point*      A named place before a file operation, where a test can count it, make it fail, or kill the
                       process.
    *shared page*      Volatile memory that every process maps while it has the store open.
    *member file*      A small memory map with a group member's heartbeat and confirmed positions.
    *epoch cell*       A word of the shared page that grows with each change of a group. A hash of the group's name
                       selects it.
    *wake flag*        A byte of the shared page that is set while a reader waits for a log or a group.
    *arm*              To set a wake flag, and so request a wake-up.
    *endpoint*         Where a reader receives wake-ups: a named pipe in `run/`, or on Windows a file with a UDP port.

    *OPEN lock*        Shared by all processes that have the store open, or exclusive for sole access.
    *RECOVER lock*     Held to open or close the store.
    *WRITE lock*       Held to append, and for every other change of the index.
    *FLUSH lock*       Held to flush the journal.
    *SPARE lock*       Held to prepare or remove a segment.
    *CLEANER lock*     Held to clean, or otherwise replace batches.
    *CHECKPOINT lock*  Held to take a checkpoint.
    *INDEXING lock*    Held to build a key index.
    *SERVER lock*      Held by the process that serves the store.

A name in capitals, such as WRITE, means that lock. Position is a term of `formats`. Log, log id, confirmed position and
in flight are from `backend`. Journal, segment, checkpoint, published and grant are from `storage`, and away and passive
from `local`.
"""
