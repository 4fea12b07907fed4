"""IncrementalAlterConfigs, versions 0 and 1: set or delete single settings, or add and remove items of a list."""

from kafkalite.network.protocol.apis.incremental_alter_configs import (
    INCREMENTAL_ALTER_CONFIGS,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from kafkalite.network.server.apis.alter_configs import Alteration, Change, alter_all
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(
    INCREMENTAL_ALTER_CONFIGS,
    {"TOPIC": "ALTER_CONFIGS", "GROUP": "ALTER_CONFIGS", "CLUSTER": "ALTER_CONFIGS"},
    MAINTENANCE,
    max_items=MAX_ENTRIES,
    is_forwarded=True,
)
async def incremental_alter_configs(
    request: IncrementalAlterConfigsRequest, call: Call
) -> IncrementalAlterConfigsResponse:
    """For each resource, make all changes or none."""
    alterations = []
    for resource in request.resources:
        changes = [Change(entry.name, entry.config_operation, entry.value) for entry in resource.configs]
        alterations.append(Alteration(resource.resource_type, resource.resource_name, changes))
    responses = await call.run(alter_all, alterations, request.validate_only, call)
    return IncrementalAlterConfigsResponse(responses=responses)
