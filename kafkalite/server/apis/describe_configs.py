"""DescribeConfigs, versions 1 to 4: the settings of topics, and of the server itself."""

from collections.abc import Mapping
from typing import Any, Final

from kafkalite.aio.threads import SCANS
from kafkalite.config import Scope
from kafkalite.errors import KafkaliteError
from kafkalite.formats.schemas.apis.describe_configs import (
    DESCRIBE_CONFIGS,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)
from kafkalite.server import topic_config
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.error_code import RefusalError, code_of
from kafkalite.server.limits import Limits

TOPIC: Final = 2
BROKER: Final = 4
INVALID_REQUEST: Final = 42
SENSITIVE: Final = {"super.users"}
"""Settings whose values are withheld, as in Kafka: this one names users."""


async def describe_configs(request: DescribeConfigsRequest, call: Call) -> DescribeConfigsResponse:
    """Describe the settings, with a result for each resource."""
    return DescribeConfigsResponse(results=await call.run(lambda: _results(request, call)))


def _results(request: DescribeConfigsRequest, call: Call) -> list[DescribeConfigsResult]:
    return [_described(one, call, has_synonyms=request.include_synonyms) for one in request.resources]


def _described(wanted: DescribeConfigsResource, call: Call, *, has_synonyms: bool) -> DescribeConfigsResult:
    code, message, configs = 0, None, []
    try:
        scope, settings = _settings(wanted, call)
        configs = [
            _config(one, is_fixed=scope == "server", has_synonyms=has_synonyms)
            for one in topic_config.described(scope, settings)
            if wanted.configuration_keys is None or one.name in wanted.configuration_keys
        ]
    except KafkaliteError as error:
        code, message = code_of(error), str(error)
    return DescribeConfigsResult(
        error_code=code, error_message=message, resource_type=wanted.resource_type, resource_name=wanted.resource_name,
        configs=configs,
    )  # fmt: skip


def _settings(wanted: DescribeConfigsResource, call: Call) -> tuple[Scope, Mapping[str, Any]]:
    brokers = {str(number): address for number, address in call.brokers.addresses.items()}
    if wanted.resource_type == TOPIC:
        return "topic", call.topic(wanted.resource_name).settings
    call.check("CLUSTER")
    if wanted.resource_type == BROKER and wanted.resource_name in ("", *brokers):
        host, port = brokers.get(wanted.resource_name, call.address)  # their other settings are the same
        listener = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
        return "server", {**call.broker.settings, "advertised_listeners": listener}
    raise RefusalError(
        INVALID_REQUEST,
        f"resource {wanted.resource_name!r} of type {wanted.resource_type} has no settings here: topics (type {TOPIC}) "
        f"and brokers ({', '.join(brokers)}; type {BROKER}) have some",
    )


def _config(one: topic_config.Described, *, is_fixed: bool, has_synonyms: bool) -> DescribeConfigsResourceResult:
    value = None if one.name in SENSITIVE else one.value
    synonym = DescribeConfigsSynonym(name=one.name, value=value, source=one.source)
    return DescribeConfigsResourceResult(
        name=one.name, value=value, read_only=is_fixed, config_source=one.source, is_sensitive=value is None,
        synonyms=[synonym] if has_synonyms else (),
        config_type=one.type, documentation=one.documentation,
    )  # fmt: skip


ENDPOINT = Endpoint(
    DESCRIBE_CONFIGS,
    describe_configs,
    versions=(1, 4),
    rights={"TOPIC": "DESCRIBE_CONFIGS", "CLUSTER": "DESCRIBE_CONFIGS"},
    limits=Limits(SCANS, merges_repeats=True),
)
