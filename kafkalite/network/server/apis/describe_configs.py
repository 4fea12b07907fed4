"""DescribeConfigs, versions 1 to 4: the settings of topics, groups and brokers."""

from typing import Any, Final

from kafkalite.backend.topic_state import TopicState, check_name
from kafkalite.errors import InvalidRequestError, KafkaliteError, UnknownTopicError
from kafkalite.model import INTERNAL_TOPICS
from kafkalite.network.protocol.apis.describe_configs import (
    DESCRIBE_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from kafkalite.network.server import configs
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import code_of
from kafkalite.network.server.logs.topics import MAX_QUOTED
from kafkalite.storage import group_config
from kafkalite.system.loop.threads import SCANS

SENSITIVE: Final = {"super.users"}
"""Settings whose values are withheld, as in Kafka: this one names users."""


@Endpoint(
    DESCRIBE_CONFIGS,
    {"TOPIC": "DESCRIBE_CONFIGS", "GROUP": "DESCRIBE_CONFIGS", "CLUSTER": "DESCRIBE_CONFIGS"},
    SCANS,
    merges_repeats=True,
)
async def describe_configs(request: DescribeConfigsRequest, call: Call) -> DescribeConfigsResponse:
    """Describe the settings, with a result for each resource."""
    groups = [resource.resource_type for resource in request.resources].count(configs.GROUP)
    # Any group id has settings to describe, so without a limit the response could be huge.
    if groups > group_config.MAX_GROUPS:
        raise InvalidRequestError(
            f"it asked for the settings of {groups} groups: the limit is {group_config.MAX_GROUPS}"
        )
    results = await call.run(lambda: [_result(resource, request, call) for resource in request.resources])
    return DescribeConfigsResponse(results=results)


def _result(resource: DescribeConfigsResource, request: DescribeConfigsRequest, call: Call) -> DescribeConfigsResult:
    code = 0
    message = None
    settings = []
    try:
        settings = [
            _config(setting, request, is_read_only=resource.resource_type == configs.BROKER)
            for setting in _described(resource.resource_type, resource.resource_name, call)
            if not resource.configuration_keys or setting.name in resource.configuration_keys
        ]
    except KafkaliteError as error:
        code = code_of(error)
        message = str(error)
    return DescribeConfigsResult(
        error_code=code,
        error_message=message,
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
        configs=settings,
    )


def _described(kind: int, name: str, call: Call) -> list[configs.DescribedSetting]:
    if kind == configs.TOPIC:
        return configs.describe_topic(find_topic(name, call).overrides)
    if kind == configs.GROUP:
        return configs.describe_group(find_group(name, call), call)
    check_broker(kind, name, call)
    if not name:
        return []  # An empty name asks for the dynamic settings of all brokers, and there are none.
    return configs.describe_broker(int(name), call)


def find_topic(name: str, call: Call) -> TopicState:
    """Return a topic if the client is authorized. Raises `InvalidTopicError` if no topic can have this name."""
    try:
        return call.topic(name)
    except UnknownTopicError:
        if name not in INTERNAL_TOPICS:
            check_name(name)
        raise


def find_group(group_id: str, call: Call) -> dict[str, Any]:
    """Return the settings that were set on a group, if the client is authorized."""
    call.check("GROUP", group_id)
    if not group_id:
        raise InvalidRequestError("the group id is empty: name a group")
    return call.broker.engine.read(group_config.overrides, group_id)


def check_broker(kind: int, name: str, call: Call) -> None:
    """Raise unless the resource is one broker or all of them, and the client is authorized."""
    call.check("CLUSTER")
    brokers = list(map(str, call.brokers.addresses))
    if kind != configs.BROKER or name not in ("", *brokers):
        raise InvalidRequestError(
            f"resource {repr(name)[:MAX_QUOTED]} of type {kind} has no settings here: name a topic (type "
            f"{configs.TOPIC}), a group (type {configs.GROUP}) or broker ({', '.join(brokers)}; type {configs.BROKER})"
        )


def _config(
    setting: configs.DescribedSetting, request: DescribeConfigsRequest, *, is_read_only: bool
) -> DescribeConfigsResourceResult:
    is_sensitive = setting.name in SENSITIVE
    result = DescribeConfigsResourceResult(
        name=setting.name,
        value=None,
        read_only=is_read_only,
        config_source=setting.source,
        is_sensitive=is_sensitive,
        synonyms=(),
        config_type=setting.type,
        documentation=None,
    )

    if not is_sensitive:
        result.value = setting.value
        if request.include_synonyms:
            result.synonyms = setting.synonyms
    if request.include_documentation:
        result.documentation = setting.documentation
    return result
