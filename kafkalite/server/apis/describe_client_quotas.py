"""DescribeClientQuotas, versions 0 and 1: the quotas that match a filter."""

from typing import Final

from kafkalite.aio.threads import SCANS
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.describe_client_quotas import (
    DESCRIBE_CLIENT_QUOTAS,
    ComponentData,
    DescribeClientQuotasRequest,
    DescribeClientQuotasResponse,
    EntityData,
    EntryData,
    ValueData,
)
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import code_of
from kafkalite.server.limits import MAX_FILTERS, Limits
from kafkalite.storage.quotas import Entity, Quotas, quotas_of

EXACTLY: Final = 0
DEFAULT: Final = 1


async def describe_client_quotas(request: DescribeClientQuotasRequest, call: Call) -> DescribeClientQuotasResponse:
    """Return each entity that matches every component of the filter."""

    def found() -> Quotas:
        call.check("CLUSTER")
        return quotas_of(call.broker.engine)

    try:
        quotas = await call.run(found)
    except KafkaliteError as error:
        return DescribeClientQuotasResponse(error_code=code_of(error), error_message=str(error), entries=None)
    entries = [
        EntryData(
            entity=[EntityData(entity_type=kind, entity_name=name) for kind, name in entity],
            values=[ValueData(key=name, value=rate) for name, rate in rates.items()],
        )
        for entity, rates in quotas.items()
        if _passes(entity, request)
    ]
    return DescribeClientQuotasResponse(error_code=0, entries=entries)


def _passes(entity: Entity, request: DescribeClientQuotasRequest) -> bool:
    if request.strict and len(entity) != len(request.components):
        return False
    return all(any(_fits(part, one) for part in entity) for one in request.components)


def _fits(part: tuple[str, str | None], wanted: ComponentData) -> bool:
    kind, name = part
    if kind != wanted.entity_type:
        return False
    if wanted.match_type == EXACTLY:
        return name is not None and name == wanted.match
    return name is None or wanted.match_type != DEFAULT


ENDPOINT = Endpoint(
    DESCRIBE_CLIENT_QUOTAS,
    describe_client_quotas,
    versions=(0, 1),
    rights={"CLUSTER": "DESCRIBE_CONFIGS"},
    limits=Limits(SCANS, max_items=MAX_FILTERS),
)
