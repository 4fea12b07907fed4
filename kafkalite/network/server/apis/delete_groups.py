"""DeleteGroups, versions 0 to 2: delete groups without members, of any type, with their committed offsets."""

from kafkalite.errors import GroupNotEmptyError, KafkaliteError
from kafkalite.formats.codec.internal_records import check_group_id
from kafkalite.local.groups.admin import delete_group
from kafkalite.network.protocol.apis.delete_groups import (
    DELETE_GROUPS,
    DeletableGroupResult,
    DeleteGroupsRequest,
    DeleteGroupsResponse,
)
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.error_code import coordinator_code_of
from kafkalite.network.server.limits import MAX_ENTRIES
from kafkalite.system.loop.threads import MAINTENANCE


@Endpoint(DELETE_GROUPS, {"GROUP": "DELETE"}, MAINTENANCE, max_items=MAX_ENTRIES, merges_repeats=True)
async def delete_groups(request: DeleteGroupsRequest, call: Call) -> DeleteGroupsResponse:
    """Delete the groups, with a result for each group."""
    results = await call.run(lambda: [_delete(group_id, call) for group_id in request.groups_names])
    deleted = [result.group_id for result in results if not result.error_code]
    await call.broker.coordinator.run(lambda groups: groups.classic.forget_pending(deleted))
    return DeleteGroupsResponse(results=results)


def _delete(group_id: str, call: Call) -> DeletableGroupResult:
    try:
        call.check("GROUP", group_id)
        groups = call.broker.coordinator.groups.classic
        check_group_id(group_id, may_be_empty=True)
        # The coordinator's memory is checked too, because a group's first generation may not be stored yet.
        if call.broker.is_coordinator and groups.get(group_id).members:
            raise GroupNotEmptyError(f"group {group_id!r} has members: stop them, then try again")
        delete_group(call.broker.engine, group_id)
    except KafkaliteError as error:
        return DeletableGroupResult(group_id=group_id, error_code=coordinator_code_of(error))
    return DeletableGroupResult(group_id=group_id, error_code=0)
