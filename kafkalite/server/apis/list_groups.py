"""ListGroups, versions 0 to 5: all groups of the store, including share groups and those of embedded members."""

from collections.abc import Iterator

from kafkalite.aio.threads import SCANS
from kafkalite.formats.schemas.apis.list_groups import LIST_GROUPS, ListedGroup, ListGroupsRequest, ListGroupsResponse
from kafkalite.local.groups.admin import group_ids, outline, try_remove_dead
from kafkalite.model import GroupInfo
from kafkalite.server.call import Call
from kafkalite.server.classic_groups import ClassicGroups
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.limits import MAX_FILTERS, Limits


async def list_groups(request: ListGroupsRequest, call: Call) -> ListGroupsResponse:
    """List the groups with the requested states and types, or all."""
    if not call.broker.is_coordinator:  # clients ask every broker
        return ListGroupsResponse(error_code=0, groups=())
    groups = call.broker.coordinator.groups.classic  # not in its thread, which may be waiting for the write lock
    listed = await call.run(lambda: [_listed(info, groups) for info in _allowed(call)])
    states = {state.lower() for state in request.states_filter}
    types = {kind.lower() for kind in request.types_filter}
    found = [
        group
        for group in listed
        if (not states or group.group_state.lower() in states) and (not types or group.group_type.lower() in types)
    ]
    return ListGroupsResponse(error_code=0, groups=found)


def _allowed(call: Call) -> Iterator[GroupInfo]:
    """Return all groups if the client has DESCRIBE on the cluster, or else those that it may describe."""
    engine, sees_all = call.broker.engine, call.allows("CLUSTER")
    try_remove_dead(engine)
    return filter(None, (outline(engine, one) for one in group_ids(engine) if sees_all or call.allows("GROUP", one)))


def _listed(info: GroupInfo, groups: ClassicGroups) -> ListedGroup:
    state, protocol = info.state, "share" if info.type == "Share" else "consumer"
    if info.type == "Classic":
        group = groups.get(info.group_id)
        state, protocol = group.state, group.protocol_type
    return ListedGroup(group_id=info.group_id, protocol_type=protocol, group_state=state, group_type=info.type)


ENDPOINT = Endpoint(
    LIST_GROUPS,
    list_groups,
    versions=(0, 5),
    rights={"GROUP": "DESCRIBE", "CLUSTER": "DESCRIBE"},
    limits=Limits(SCANS, max_items=MAX_FILTERS),
)
