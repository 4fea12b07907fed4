"""ListGroups, versions 0 to 5: all groups of the store, including share groups and those of embedded members."""

from kafkalite.local.groups.admin import group_ids, outline, try_remove_dead
from kafkalite.local.groups.group_log import load_live_group
from kafkalite.network.protocol.apis.list_groups import LIST_GROUPS, ListedGroup, ListGroupsRequest, ListGroupsResponse
from kafkalite.network.server.call import Call
from kafkalite.network.server.endpoint import Endpoint
from kafkalite.network.server.limits import MAX_FILTERS
from kafkalite.system.loop.threads import SCANS


@Endpoint(LIST_GROUPS, {"GROUP": "DESCRIBE", "CLUSTER": "DESCRIBE"}, SCANS, max_items=MAX_FILTERS)
async def list_groups(request: ListGroupsRequest, call: Call) -> ListGroupsResponse:
    """List the groups with the requested states and types, or all."""
    if not call.broker.is_coordinator:
        # Clients ask every broker and merge the results, so only the coordinator lists groups.
        return ListGroupsResponse(error_code=0, groups=())

    listed = await call.run(_all_listed, call)
    if states := {state.strip().lower() for state in request.states_filter}:
        listed = [group for group in listed if group.group_state.lower() in states]
    if types := {kind.lower() for kind in request.types_filter}:
        listed = [group for group in listed if group.group_type in types]
    return ListGroupsResponse(error_code=0, groups=listed)


def _all_listed(call: Call) -> list[ListedGroup]:
    groups = [_listed(group_id, call) for group_id in _allowed(call)]
    return [group for group in groups if group is not None]


def _allowed(call: Call) -> list[str]:
    """Return all groups if the client has DESCRIBE on the cluster, or else those that it may describe."""
    engine = call.broker.engine
    sees_all = call.allows("CLUSTER")
    try_remove_dead(engine)
    all_ids = {*group_ids(engine), *call.broker.coordinator.groups.classic.active_ids()}
    return [group_id for group_id in sorted(all_ids) if sees_all or call.allows("GROUP", group_id)]


def _listed(group_id: str, call: Call) -> ListedGroup | None:
    # The groups are read outside the coordinator's thread, which may be waiting for the write lock.
    groups = call.broker.coordinator.groups.classic
    engine = call.broker.engine
    kind = groups.type_of(group_id)
    if kind == "Consumer":
        loaded, _ = engine.read(lambda snapshot: load_live_group(engine, snapshot, group_id))
        state = call.broker.coordinator.groups.consumer.as_reported(loaded)
        return ListedGroup(group_id=group_id, protocol_type="consumer", group_state=state, group_type="consumer")
    if kind == "Classic":
        group = groups.get(group_id)
        return ListedGroup(
            group_id=group_id, protocol_type=group.protocol_type, group_state=group.state, group_type="classic"
        )

    info = outline(engine, group_id)
    if info is None:
        return None
    name = info.type.lower()
    return ListedGroup(group_id=group_id, protocol_type=name, group_state=info.state, group_type=name)
