"""DescribeClientQuotas, versions 0 and 1: the quotas that match a filter."""

from collections.abc import Sequence
from typing import Final

from kafkalite.errors import InvalidRequestError, KafkaliteError
from kafkalite.network.protocol.apis.describe_client_quotas import (
    DESCRIBE_CLIENT_QUOTAS,
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.storage.access.quotas import Entity, quotas_of
from kafkalite.system.loop.threads import SCANS

EXACTLY: Final = 0
DEFAULT: Final = 1
ANY: Final = 2
ENTITY_TYPES: Final = ("user", "client-id", "ip")


@Endpoint(DESCRIBE_CLIENT_QUOTAS, {"CLUSTER": "DESCRIBE_CONFIGS"}, SCANS, max_items=MAX_FILTERS)
def describe_client_quotas(request: DescribeClientQuotasRequest, call: Call) -> DescribeClientQuotasResponse:
    """Return each entity that matches every component of the filter."""
    try:
        call.check("CLUSTER")
        _validate(request.components)
        quotas = quotas_of(call.broker.engine)
    except KafkaliteError as error:
        return DescribeClientQuotasResponse(error_code=code_of(error), error_message=str(error), entries=None)

    entries = [
        EntryData(
            entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in entity],
            values=[ValueData(key=name, value=rate) for name, rate in rates.items()],
        )
        for entity, rates in quotas.items()
        if _matches_filter(entity, request)
    ]
    return DescribeClientQuotasResponse(error_code=0, entries=entries)


def _validate(components: Sequence[ComponentData]) -> None:
    if len({component.entity_type for component in components}) < len(components):
        raise InvalidRequestError("the filter has an entity type twice: name each one once")
    for component in components:
        if component.entity_type not in ENTITY_TYPES:
            raise RefusalError(
                ErrorCode.UNSUPPORTED_VERSION,
                f"there is no entity type {component.entity_type[:80]!r}: use user or client-id",
            )
        has_name = component.match is not None
        needs_name = component.match_type == EXACTLY
        if component.match_type not in (EXACTLY, DEFAULT, ANY) or has_name != needs_name:
            raise InvalidRequestError("a filter has match type 0 with a name, or match type 1 or 2 without one")


def _matches_filter(entity: Entity, request: DescribeClientQuotasRequest) -> bool:
    if request.strict and len(entity) != len(request.components):
        return False
    return all(any(_matches_component(part, component) for part in entity) for component in request.components)


def _matches_component(part: tuple[str, str | None], component: ComponentData) -> bool:
    kind, name = part
    if kind != component.entity_type:
        return False
    # With the match type DEFAULT, `match` is null, and so is the name of the default entity.
    return component.match_type == ANY or name == component.match
