"""AlterConfigs, versions 0 to 2: replace all settings of topics. Settings that are not named return to their defaults.

The server's own settings can only be set when it starts.
"""

from collections.abc import Callable
from typing import Any, Final

from kafkalite import config
from kafkalite.aio.threads import CHORES
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.alter_configs import (
    ALTER_CONFIGS,
    AlterConfigsRequest,
    AlterConfigsResource,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
)
from kafkalite.server import topic_config
from kafkalite.server.apis.describe_configs import INVALID_REQUEST, TOPIC
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import RefusalError, forwarded_code_of
from kafkalite.server.limits import MAX_ENTRIES, Limits
from kafkalite.storage.catalog import TopicState

OURS: Final = ("key_index",)
"""Settings that Kafka does not have, so its clients do not name them."""


async def alter_configs(request: AlterConfigsRequest, call: Call) -> AlterConfigsResponse:
    """Replace the settings, with a result for each topic."""
    return AlterConfigsResponse(
        responses=await call.run(
            lambda: [_alter(one, call, is_trial=request.validate_only) for one in request.resources]
        )
    )


def _alter(resource: AlterConfigsResource, call: Call, *, is_trial: bool) -> AlterConfigsResourceResponse:
    def settings(_: TopicState) -> dict[str, Any]:
        defaults = {name: value for name, value in config.defaults("topic").items() if name not in OURS}
        return defaults | topic_config.parse((one.name, one.value) for one in resource.configs)

    code, message = change(resource.resource_type, resource.resource_name, settings, call, is_trial=is_trial)
    return AlterConfigsResourceResponse(
        error_code=code, error_message=message, resource_type=resource.resource_type,
        resource_name=resource.resource_name,
    )  # fmt: skip


def change(
    kind: int, name: str, settings: Callable[[TopicState], dict[str, Any]], call: Call, *, is_trial: bool
) -> tuple[int, str | None]:
    """Change a topic's settings, unless `is_trial`. Return an error code and message, or 0 and None."""
    try:
        if kind != TOPIC:
            call.check("CLUSTER")
            raise RefusalError(
                INVALID_REQUEST, f"settings of {name!r} (type {kind}) cannot be changed: only those of topics can"
            )
        topic = call.topic(name)
        changed = {key: value for key, value in settings(topic).items() if value != topic.settings[key]}
        if changed and not is_trial:
            call.broker.store.topic(name, create=False).alter(**changed)
    except KafkaliteError as error:
        return forwarded_code_of(error), str(error)
    return 0, None


ENDPOINT = Endpoint(
    ALTER_CONFIGS,
    alter_configs,
    versions=(0, 2),
    rights={"TOPIC": "ALTER_CONFIGS", "CLUSTER": "ALTER_CONFIGS"},
    limits=Limits(CHORES, max_items=MAX_ENTRIES),
    is_forwarded=True,
)
