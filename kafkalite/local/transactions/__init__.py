"""Transactions: records and offsets that are committed atomically.

Modules:

    commit             commits an embedded transaction
    offsets            the offsets that it commits for another consumer

    state_machine      the states of a transactional id
    transaction_log    loads that state from the index, and writes its changes
    transactional_id   the claims of embedded producers

From `local` this package borrows embedded, Kafka client, step and abandoned; from `backend`, operation and claim; from
`formats`, marker; and from `system`, WRITE.
"""
