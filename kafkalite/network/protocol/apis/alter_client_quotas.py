"""AlterClientQuotas: set and remove quotas of users and client ids (KIP-546)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Float64, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.describe_client_quotas import EntityData


class OpData(Struct):
    """A quota to set or to remove."""

    key: String
    value: Float64
    remove: Boolean


class AlteredEntry(Struct):
    """An entity and its changes."""

    entity: Sequence[EntityData]
    ops: Sequence[OpData]


class AlterClientQuotasRequest(Struct):
    """The entities to change."""

    entries: Sequence[AlteredEntry]
    validate_only: Boolean


class EntryData(Struct):
    """The outcome for an entity."""

    error_code: Int16
    error_message: String | None = None
    entity: Sequence[EntityData]


class AlterClientQuotasResponse(Struct):
    """The outcome of each entry, in the order of the request."""

    throttle_time_ms: Int32 = 0
    entries: Sequence[EntryData]


ALTER_CLIENT_QUOTAS = Api(49, AlterClientQuotasRequest, AlterClientQuotasResponse, first=0, last=1, flexible=1)
