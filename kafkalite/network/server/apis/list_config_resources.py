"""ListConfigResources, versions 0 and 1: the topics, the brokers, and the groups that have settings.

Version 0 asks for client metrics; there are none.
"""

from kafkalite.network.protocol.apis.list_config_resources import (
    LIST_CONFIG_RESOURCES,
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.configs import BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP, TOPIC
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import RefusalError, code_of
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.storage import group_config
from kafkalite.system.loop.threads import SCANS


@Endpoint(LIST_CONFIG_RESOURCES, {"CLUSTER": "DESCRIBE_CONFIGS"}, SCANS, max_items=MAX_FILTERS)
async def list_config_resources(request: ListConfigResourcesRequest, call: Call) -> ListConfigResourcesResponse:
    """List the resources of the requested types, or all."""
    try:
        await call.run(call.check, "CLUSTER")
    except RefusalError as error:
        return ListConfigResourcesResponse(error_code=code_of(error), config_resources=())

    if not call.version:
        return ListConfigResourcesResponse(error_code=0, config_resources=())
    types = set(request.resource_types)
    if not types <= {TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP}:
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION, config_resources=())

    names = await call.run(call.broker.engine.topic_names)
    existing = [(TOPIC, name) for name in names] + [(BROKER, str(node_id)) for node_id in call.brokers.addresses]
    existing += [(GROUP, name) for name in await call.run(call.broker.engine.read, group_config.group_ids)]
    resources = [
        ConfigResource(resource_name=name, resource_type=kind) for kind, name in existing if not types or kind in types
    ]
    return ListConfigResourcesResponse(error_code=0, config_resources=resources)
