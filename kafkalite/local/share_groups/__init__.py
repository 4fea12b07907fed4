"""Share groups (KIP-932): work queues over topics.

Modules:

    state_machine   which records of a partition are available, acquired or finished
    state           loads, steps and saves those state machines
    retries         stores the retries

    membership      the members of a group
    records         reads acquired records, and makes their dead letters
    member          the backend's `ShareMember`
    admin           lists, describes, resets and deletes groups

Terms:

    *delivery window*    The range of offsets whose delivery state a share partition tracks.
    *span*               Adjacent records of the delivery window that are in one state.
    *acquisition lock*   Reserves records for the member that acquired them, until a deadline. A member without a time
                         limit keeps renewing it, so the deadline passes only if its process is frozen.
    *retry*              A record that was released with a delay, and waits outside the delivery window.
    *excused*            Of a delivery: it does not count if its acquisition lock expires or its member is gone.

From `local` this package borrows step, gap and Kafka client; from `backend`, exchange, archived and ends; from
`formats`, run and dead letter; and from `system`, WRITE and member file.
"""
