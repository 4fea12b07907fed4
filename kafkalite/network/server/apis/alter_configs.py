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
    wanted = []
    for one in request.resources:
        changes = [Change(entry.name, SET, entry.value) for entry in one.configs]
        wanted.append(Alteration(one.resource_type, one.resource_name, changes, is_complete=True))
    return AlterConfigsResponse(responses=await call.run(alter_all, wanted, request.validate_only, call))


def alter_all(wanted: Sequence[Alteration], validate_only: bool, call: Call) -> list[AlterConfigsResourceResponse]:
    """Make all changes of a resource or none, unless `validate_only`. Return an error code and a message for each."""
    counts = Counter((one.kind, one.name) for one in wanted)
    outcomes = []
    for one in wanted:
        outcome = AlterConfigsResourceResponse(
            error_code=0, error_message=None, resource_type=one.kind, resource_name=one.name
        )
        try:
            _check_request(one, counts[one.kind, one.name])
            with call.broker.config_lock:
                _alter(one, call, validate_only=validate_only)
        except KafkaliteError as error:
            outcome.error_code, outcome.error_message = forwarded_code_of(error), str(error)
        outcomes.append(outcome)
    return outcomes


def _check_request(wanted: Alteration, count: int) -> None:
    if count > 1 or len({one.name for one in wanted.changes}) < len(wanted.changes):
        raise InvalidRequestError("the request names this resource, or one of its settings, twice: name each once")
    if wanted.kind == configs.TOPIC and not wanted.name:
        raise InvalidRequestError("the topic name is empty: name a topic")
    for name, operation, value in wanted.changes:
        if operation not in (SET, DELETE, APPEND, SUBTRACT):
            raise InvalidRequestError(f"operation {operation} on {name!r} is not valid: use 0 to 3")
        if value is None and operation != DELETE:
            raise InvalidRequestError(f"the value of {name!r} is null: pass a value, or delete the setting")


def _alter(wanted: Alteration, call: Call, *, validate_only: bool) -> None:
    engine = call.broker.engine
    if wanted.kind == configs.TOPIC:
        topic = find_topic(wanted.name, call)
        changes = _parsed("topic", wanted, topic.overrides)
        altered = config.changed(topic.overrides, changes)
        config.check_topic(altered)
        if altered != topic.overrides and not validate_only:
            if changes.get("key_index"):  # this builds the index, and may fail
                call.broker.store.topic(topic.name, create=False).alter(key_index=True)
            catalog_changes.alter_topic(engine, topic, changes)
    elif wanted.kind == configs.GROUP:
        overrides = find_group(wanted.name, call)
        changes = _parsed("group_config", wanted, overrides)
        configs.check_group(overrides, changes, call)
        if not validate_only:
            engine.decide(lambda snapshot: group_config.alter(snapshot, wanted.name, changes))
    else:
        check_broker(wanted.kind, wanted.name, call)
        for name, operation, _ in wanted.changes:  # there is no dynamic setting to delete
            if configs.find_setting("server", name):
                raise InvalidRequestError(
                    f"{name} cannot change while the server runs: restart it with -c {name}=VALUE"
                )
            if operation != DELETE:
                raise InvalidRequestError(
                    f"the broker setting {name!r} would have no effect here: change the settings of topics or groups"
                )


def _parsed(scope: config.Scope, wanted: Alteration, overrides: Mapping[str, Any]) -> dict[str, Any]:
    """Return the new value of each changed setting, or None for its default. Raises `ConfigError`.

    A complete alteration keeps the settings that Kafka lacks, because its clients do not name them.
    """
    changes: dict[str, Any] = dict.fromkeys(overrides.keys() - config.TOPIC_EXTENSIONS if wanted.is_complete else ())
    for name, operation, value in wanted.changes:
        row, text = configs.find_setting(scope, name), value or ""
        if operation == DELETE:
            changes |= {} if row is None else {row.name: None}
            continue
        if operation != SET:
            if row is None or not row.is_list:
                raise ConfigError(f"cannot append to or subtract from {name!r}, which is not a list: set it instead")
            current, items = config.items(config.as_text(overrides.get(row.name, row.default))), config.items(text)
            text = ",".join(current + items if operation == APPEND else [one for one in current if one not in items])
        changes |= configs.parse(scope, name, text)
    return changes
