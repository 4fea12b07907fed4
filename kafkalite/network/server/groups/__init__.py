"""The group coordinator: classic groups, consumer groups and share groups with Kafka clients as members.

Modules:

    coordinator             passes requests to their groups, in one thread
    admission               limits the members that connections leave behind
    offsets                 commits offsets

    classic_events          a classic group's states, events and transition table
    classic_state_machine   the JoinGroup and SyncGroup protocol
    classic_groups          runs and records the classic groups

    consumer_groups         Kafka clients in consumer groups
    patterns                their regular expressions
    classic_members         members with the classic protocol in a consumer group
    migration               changes the type of a group that has members

    share_groups            the members of share groups, and their share sessions
    share_member            acquires and acknowledges records for one Kafka client

Terms:

    *group leader*   The member of a classic group that computes the assignments.

From `network` this package borrows generation; from `local`, embedded, Kafka client, classic group, static, away and
target assignment; and from `storage`, merged.
"""
