"""Consumer groups: the state machine, its records in the index, and local members.

A partition is identified by its log id. An `Owner` is its topic and partition number.

Modules:

    events          members, their phases, events and the transition table
    state_machine   which member owns which partition
    assignors       compute a target assignment

    group_log       loads a group from the index, and writes its changes
    classic_log     the record of a classic group
    step            applies events in one write transaction

    member          one member's part in the group protocol
    assignment      reads the partitions that a member owns
    consumer        combines those two into the backend's `Member`
    heartbeat       the thread that maintains this process's members
    leftovers       removes the member files of killed processes

    admin           lists, describes, resets and deletes groups
    stalls          decides whether a group is stalled
    joined_topics   the topics in which `delete_finished` waits for a group
    finished        finds the records that all groups have finished

Terms:

    *classic group*       A group of Kafka clients with the protocol from before KIP-848.
    *target assignment*   The assignment toward which the members move.
    *static*              Of a member: it has an instance id (KIP-345). All others are dynamic.
    *away*                Of a static member: it has closed or exited, but keeps its partitions until its session
                          expires.
    *passive*             Of a member: it commits automatically and has no callbacks, so any step may take its idle
                          partitions.
    *page epoch*          The number in a group's epoch cell. It grows with each change, so that members notice changes
                          without reading the index. It is neither the group epoch nor a member epoch of KIP-848.
    *stalled*             Of a partition: a record has waited there for long, while its reader made no progress.

From `local` this package borrows step, probe, backlog and Kafka client; from `backend`, log id, ends, in flight and
confirmed position; from `system`, WRITE, member file and epoch cell; and from `api`, unstored send.
"""
