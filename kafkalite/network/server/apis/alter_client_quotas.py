"""AlterClientQuotas, versions 0 and 1: set and remove quotas. They take effect immediately.

`producer_byte_rate` and `consumer_byte_rate` are supported. Kafka's other quotas limit request handler time and
controller mutations; those have no equivalent here, so they are refused.
"""

from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.network.protocol.apis.alter_client_quotas import (
    ALTER_CLIENT_QUOTAS,
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlteredEntry,
    EntryData,
)
from kafkalite.network.protocol.error_codes import ErrorCode
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import forwarded_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.storage.access.quotas import alter_quotas
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(ALTER_CLIENT_QUOTAS, {"CLUSTER": "ALTER_CONFIGS"}, MAINTENANCE, max_items=MAX_ENTRIES, is_forwarded=True)
def alter_client_quotas(request: AlterClientQuotasRequest, call: Call) -> AlterClientQuotasResponse:
    """Alter the quotas, with a result for each entity."""
    entries = [_alter(entry, call, validate_only=request.validate_only) for entry in request.entries]
    return AlterClientQuotasResponse(entries=entries)


def _alter(entry: AlteredEntry, call: Call, *, validate_only: bool) -> EntryData:
    # As in Kafka, if an entity has a type twice, the last name applies.
    parts = {part.entity_type: part for part in entry.entity}
    entity = tuple((kind, parts[kind].entity_name) for kind in sorted(parts))
    changes = {change.key: None if change.remove else change.value for change in entry.ops}

    code = 0
    message = None
    try:
        call.check("CLUSTER")
        if len(changes) < len(entry.ops):
            raise ConfigError("a quota is changed twice: name each one once")
        if any(rate % 1 > 0 for rate in changes.values() if rate is not None):
            raise ConfigError("a byte rate is a whole number: round it")
        alter_quotas(call.broker.engine, entity, changes, is_trial=validate_only)
    except KafkaliteError as error:
        code = ErrorCode.INVALID_REQUEST if isinstance(error, ConfigError) else forwarded_code_of(error)
        message = str(error)
    return EntryData(error_code=code, error_message=message, entity=list(parts.values()))
