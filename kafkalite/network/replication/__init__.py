"""Replication: hosts that hold the same journal, one of which is the leader.

Modules:

    host           combines a store, a node and a server
    node           follows or takes over; lists the rules of replication
    leader         leads for one leader epoch
    in_sync        the central rules, as pure code
    copying        sends and receives a full copy

    member         the hosts and their ports
    connection     the messages between hosts
    port           accepts their connections
    secret         the key with which hosts authenticate each other
    versions       which releases may replicate together

    record         the leadership record
    etcd           a client of etcd
    etcd_process   runs a local etcd
    etcd_history   compacts an external etcd, or warns before it is full

    watchdog       verifies that a replica can write
    scrubber       verifies a replica's journal
    status         queries all hosts
    replacing      replaces a host
    migrating      chooses the host that migrates a store of an earlier format
    recovery       recovers from a lost or outdated leadership record

Terms:

    *node*                A host's part in replication, as a follower or as the leader.
    *replica id*          `host:number`, with a random number from the superblock. Messages have it in the field "copy".
    *leadership record*   The value in etcd that names the leader and the in-sync replicas.
    *floor*               A published position that is recorded in etcd. A replica that lacks it may not lead.
    *boundary*            The end of a commit: a position, and the chain there.
    *proof round*         A leader's request for fresh answers, which prove that it still leads. An answer counts for
                          the round in which the leader sent its message.
    *full copy*           The whole journal, sent to a host whose replica is missing, damaged or has diverged.

From `network` this package borrows leader and follower; from `storage`, journal, segment, frame, chain, tail, era,
published and superblock; and from `formats`, position. A segment's era is the leader epoch in which it was started.
"""
