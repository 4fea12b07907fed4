"""IncrementalAlterConfigs, versions 0 and 1: change single settings of topics.

An operation sets a value, returns it to its default, or changes a list: it adds or removes items. `cleanup.policy` is
the only list.
"""

from typing import Any, Final

from kafkalite.aio.threads import CHORES
from kafkalite.errors import ConfigError
from kafkalite.formats.schemas.apis.incremental_alter_configs import (
    INCREMENTAL_ALTER_CONFIGS,
    AlterableConfig,
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from kafkalite.server import topic_config
from kafkalite.server.apis.alter_configs import change
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.limits import MAX_ENTRIES, Limits
from kafkalite.storage.catalog import TopicState

SET, DELETE, APPEND, SUBTRACT = range(4)
LIST: Final = "cleanup.policy"


async def incremental_alter_configs(
    request: IncrementalAlterConfigsRequest, call: Call
) -> IncrementalAlterConfigsResponse:
    """For each topic, make all changes or none."""
    return IncrementalAlterConfigsResponse(
        responses=await call.run(
            lambda: [_alter(one, call, is_trial=request.validate_only) for one in request.resources]
        )
    )


def _alter(resource: AlterConfigsResource, call: Call, *, is_trial: bool) -> AlterConfigsResourceResponse:
    def settings(topic: TopicState) -> dict[str, Any]:
        return topic_config.parse((one.name, _value(one, topic)) for one in resource.configs)

    code, message = change(resource.resource_type, resource.resource_name, settings, call, is_trial=is_trial)
    return AlterConfigsResourceResponse(
        error_code=code, error_message=message, resource_type=resource.resource_type,
        resource_name=resource.resource_name,
    )  # fmt: skip


def _value(wanted: AlterableConfig, topic: TopicState) -> str | None:
    """Return the setting's new value, or None for its default."""
    operation, text = wanted.config_operation, wanted.value or ""
    if operation == SET:
        return wanted.value
    if operation == DELETE:
        return None
    if operation not in (APPEND, SUBTRACT) or wanted.name != LIST:
        raise ConfigError(f"operation {operation} is not valid for {wanted.name!r}: only {LIST} is a list, so set it")
    current, items = set(topic.settings["cleanup_policy"].split(",")), set(text.split(","))
    return ",".join(current | items if operation == APPEND else current - items)


ENDPOINT = Endpoint(
    INCREMENTAL_ALTER_CONFIGS,
    incremental_alter_configs,
    versions=(0, 1),
    rights={"TOPIC": "ALTER_CONFIGS", "CLUSTER": "ALTER_CONFIGS"},
    limits=Limits(CHORES, max_items=MAX_ENTRIES),
    is_forwarded=True,
)
