"""AlterConfigs, versions 0 to 2: replace all settings of topics and groups. Those not named return to their defaults.

The server's own settings can only be set when it starts.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from kafkalite import config
from kafkalite.errors import ConfigError, InvalidRequestError, KafkaliteError
from kafkalite.network.protocol.apis.alter_configs import (
    ALTER_CONFIGS,
    AlterConfigsRequest,
    AlterConfigsResourceResponse,
    AlterConfigsResponse,
)
from kafkalite.network.server import configs
from kafkalite.network.server.apis.describe_configs import check_broker, find_group, find_topic
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import forwarded_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.storage import catalog_changes, group_config
from kafkalite.system.loop.threads import MAINTENANCE

SET, DELETE, APPEND, SUBTRACT = range(4)


class Change(NamedTuple):
    """An operation on one setting."""

    name: str
    operation: int
    value: str | None


class Alteration(NamedTuple):
    """The changes of one resource. With `is_complete`, all other settings return to their defaults."""

    kind: int
    name: str
    changes: Sequence[Change]
    is_complete: bool = False


@Endpoint(
    ALTER_CONFIGS,
    {"TOPIC": "ALTER_CONFIGS", "GROUP": "ALTER_CONFIGS", "CLUSTER": "ALTER_CONFIGS"},
    MAINTENANCE,
    max_items=MAX_ENTRIES,
    is_forwarded=True,
)
async def alter_configs(request: AlterConfigsRequest, call: Call) -> AlterConfigsResponse:
    """Replace the settings, with a result for each resource."""
    alterations = []
    for resource in request.resources:
        changes = [Change(entry.name, SET, entry.value) for entry in resource.configs]
        alterations.append(Alteration(resource.resource_type, resource.resource_name, changes, is_complete=True))
    return AlterConfigsResponse(responses=await call.run(alter_all, alterations, request.validate_only, call))


def alter_all(alterations: Sequence[Alteration], validate_only: bool, call: Call) -> list[AlterConfigsResourceResponse]:
    """Make all changes of a resource or none, unless `validate_only`. Return an error code and a message for each."""
    counts = Counter((alteration.kind, alteration.name) for alteration in alterations)
    outcomes = []
    for alteration in alterations:
        outcome = AlterConfigsResourceResponse(
            error_code=0, error_message=None, resource_type=alteration.kind, resource_name=alteration.name
        )
        try:
            _check_request(alteration, counts[alteration.kind, alteration.name])
            with call.broker.config_lock:
                _alter(alteration, call, validate_only=validate_only)
        except KafkaliteError as error:
            outcome.error_code = forwarded_code_of(error)
            outcome.error_message = str(error)
        outcomes.append(outcome)
    return outcomes


def _check_request(alteration: Alteration, count: int) -> None:
    """Refuse a malformed alteration. `count` is how often the request names its resource."""
    if count > 1 or len({change.name for change in alteration.changes}) < len(alteration.changes):
        raise InvalidRequestError("the request names this resource, or one of its settings, twice: name each once")
    if alteration.kind == configs.TOPIC and not alteration.name:
        raise InvalidRequestError("the topic name is empty: name a topic")

    for name, operation, value in alteration.changes:
        if operation not in (SET, DELETE, APPEND, SUBTRACT):
            raise InvalidRequestError(f"operation {operation} on {name!r} is not valid: use 0 to 3")
        if value is None and operation != DELETE:
            raise InvalidRequestError(f"the value of {name!r} is null: pass a value, or delete the setting")


def _alter(alteration: Alteration, call: Call, *, validate_only: bool) -> None:
    if alteration.kind == configs.TOPIC:
        _alter_topic(alteration, call, validate_only=validate_only)
    elif alteration.kind == configs.GROUP:
        _alter_group(alteration, call, validate_only=validate_only)
    else:
        _refuse_broker_changes(alteration, call)


def _alter_topic(alteration: Alteration, call: Call, *, validate_only: bool) -> None:
    topic = find_topic(alteration.name, call)
    changes = _parsed("topic", alteration, topic.overrides)
    altered = config.changed(topic.overrides, changes)
    config.check_topic(altered)
    if altered == topic.overrides or validate_only:
        return

    if changes.get("key_index"):
        # Building the key index may fail, so it precedes the other changes.
        call.broker.store.topic(topic.name, create=False).alter(key_index=True)
    catalog_changes.alter_topic(call.broker.engine, topic, changes)


def _alter_group(alteration: Alteration, call: Call, *, validate_only: bool) -> None:
    overrides = find_group(alteration.name, call)
    changes = _parsed("group_config", alteration, overrides)
    configs.check_group(overrides, changes, call)
    if not validate_only:
        call.broker.engine.decide(lambda snapshot: group_config.alter(snapshot, alteration.name, changes))


def _refuse_broker_changes(alteration: Alteration, call: Call) -> None:
    """Accept only the deletion of a setting that this server does not have, which changes nothing."""
    check_broker(alteration.kind, alteration.name, call)
    for name, operation, _ in alteration.changes:
        if configs.find_setting("server", name):
            raise InvalidRequestError(f"{name} cannot change while the server runs: restart it with -c {name}=VALUE")
        if operation != DELETE:
            raise InvalidRequestError(
                f"the broker setting {name!r} would have no effect here: change the settings of topics or groups"
            )


def _parsed(scope: config.Scope, alteration: Alteration, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the new value of each changed setting, or None for its default. Raises `ConfigError`.

    A complete alteration keeps the settings that Kafka lacks, because its clients do not name them.
    """
    changes: dict[str, Any] = {}
    if alteration.is_complete:
        changes = dict.fromkeys(overrides.keys() - config.TOPIC_EXTENSIONS)

    for name, operation, value in alteration.changes:
        setting = configs.find_setting(scope, name)
        if operation == DELETE:
            if setting is not None:
                changes[setting.name] = None
            continue

        text = value or ""
        if operation != SET:
            if setting is None or not setting.is_list:
                raise ConfigError(f"cannot append to or subtract from {name!r}, which is not a list: set it instead")
            current = config.items(config.as_text(overrides.get(setting.name, setting.default)))
            items = config.items(text)
            if operation == APPEND:
                text = ",".join(current + items)
            else:
                text = ",".join(item for item in current if item not in items)
        changes |= configs.parse(scope, name, text)
    return changes
