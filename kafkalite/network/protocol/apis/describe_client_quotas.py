"""DescribeClientQuotas: the quotas of users and client ids that pass a filter (KIP-546)."""

from collections.abc import Sequence

from kafkalite.formats.codec.fields import Boolean, Float64, Int8, Int16, Int32, String, Struct
from kafkalite.network.protocol.api import Api


class ComponentData(Struct):
    """A part of the filter. `match_type`: 0 this name, 1 the default, 2 any name."""

    entity_type: String
    match_type: Int8
    match: String | None


class DescribeClientQuotasRequest(Struct):
    """The filter; a strict one leaves out entities with further parts."""

    components: Sequence[ComponentData]
    strict: Boolean


class EntityData(Struct):
    """A part of an entity: a user or a client id; null for the default."""

    entity_type: String
    entity_name: String | None


class ValueData(Struct):
    """A quota."""

    key: String
    value: Float64


class EntryData(Struct):
    """An entity and its quotas."""

    entity: Sequence[EntityData]
    values: Sequence[ValueData]


class DescribeClientQuotasResponse(Struct):
    """The entities that pass the filter."""

    throttle_time_ms: Int32 = 0
    error_code: Int16
    error_message: String | None = None
    entries: Sequence[EntryData] | None


DESCRIBE_CLIENT_QUOTAS = Api(48, DescribeClientQuotasRequest, DescribeClientQuotasResponse, first=0, last=1, flexible=1)
