"""The partition leader's location, which responses include for a client that contacted the wrong broker (KIP-951)."""

from kafkalite.formats.codec.fields import Int32, String, Struct


class LeaderIdAndEpoch(Struct):
    """The broker that leads a partition, -1 if it is not known."""

    leader_id: Int32 = -1
    leader_epoch: Int32 = -1


class NodeEndpoint(Struct):
    """The address of a broker."""

    node_id: Int32
    host: String
    port: Int32
    rack: String | None = None
