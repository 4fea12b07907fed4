"""What works only on a kafkalite server, through its extension APIs.

Modules:

    commit         the backend's `Writer`, on the Commit API
    batches        splits a commit's batches to fit the server's limits
    share_member   the backend's `ShareMember`, on the Share API

    extensions     the Lookup and Admin APIs as functions
    server         topics and administration
    access         the server's users and ACLs, for HTTP ports

From `network.client` this package borrows broker link; from `network`, extension API, receipt and in doubt; and from
`backend`, log id, ends and exchange.
"""
