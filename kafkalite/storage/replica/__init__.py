"""The engine's part in replication: who may append, and how a follower applies the leader's journal.

Modules:

    leadership  who may append
    follower    appends the leader's bytes, and indexes what is published

Published, era, spare and the other terms for the journal are from `storage`. Leader and follower are from `network`.
"""
