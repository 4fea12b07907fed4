"""Admin, version 0. Each action needs the permissions of the closest Kafka API, and calls the store's public method."""

import contextlib
from collections.abc import Callable, Iterable, Mapping
from functools import cache, partial
from typing import Any, Final

from kafkalite import config
from kafkalite.aio.threads import CHORES, READS, SCANS
from kafkalite.common.scheduled import SUFFIX
from kafkalite.common.topic_state import TopicState, check_name
from kafkalite.errors import (
    UnknownTopicError,
    UnsupportedError,
)
from kafkalite.formats.schemas.apis.admin import (
    ADMIN,
    MAX_ITEMS,
    AccessDescription,
    AclDescription,
    Action,
    AdminRequest,
    AdminResponse,
    Extent,
    GroupDescription,
    Layout,
    MemberDescription,
    PartitionName,
    PartitionProgress,
    ScheduledRow,
    Setting,
    TopicDescription,
)
from kafkalite.formats.schemas.extension import Failure
from kafkalite.local.groups.admin import list_groups
from kafkalite.model import GroupInfo, TopicPartition
from kafkalite.server.call import Call
from kafkalite.server.endpoint import Endpoint
from kafkalite.server.extensions import authorized_topic, on_leader
from kafkalite.server.limits import Limits
from kafkalite.server.topics import PartitionBudget, check_count
from kafkalite.storage import delayed
from kafkalite.storage.acls import read_acls, restriction
from kafkalite.storage.quotas import CONSUMER
from kafkalite.storage.snapshot import Snapshot
from kafkalite.storage.users import first_credentials

_PUBLIC_SETTINGS: Final = [name for name, row in config.SETTINGS["topic"].items() if row.is_public]


async def admin(request: AdminRequest, call: Call) -> AdminResponse:
    """Run one action."""
    action, pool = _ACTIONS.get(request.action, (_refuse, READS))
    response = await on_leader(call, lambda: action(request, call) or AdminResponse(), pool)
    return AdminResponse(failure=response) if isinstance(response, Failure) else response


def _refuse(request: AdminRequest, _call: Call) -> None:
    raise UnsupportedError(f"this server does not have the action {request.action} of the Admin API: upgrade it")


def _settings(scope: config.Scope, request: AdminRequest) -> dict[str, Any]:
    return config.given(scope, {}, {one.name: one.value for one in request.settings})


def _as_text(settings: Mapping[str, Any], names: Iterable[str]) -> list[Setting]:
    return [Setting(name=name, value=config.as_text(settings[name])) for name in names]


# Topics


def _list_topics(_request: AdminRequest, call: Call) -> AdminResponse:
    epoch = call.broker.engine.positions().catalog
    return AdminResponse(
        topic_names=[name for name in call.broker.topics.names() if call.allows("TOPIC", name, epoch=epoch)]
    )


def _describe_topic(request: AdminRequest, call: Call) -> AdminResponse:
    if request.action == Action.DESCRIBE_TOPIC_SETTINGS:
        return _described(authorized_topic(call, request.name, request.topic_id, "DESCRIBE_CONFIGS"), call)
    return _described(authorized_topic(call, request.name, request.topic_id), call)


def _described(topic: TopicState, call: Call) -> AdminResponse:
    layout = Layout(extents=[Extent(first=first, count=count) for first, count in topic.extents])
    description = TopicDescription(
        topic_id=topic.topic_id, created_ms=topic.created_ms, is_unchosen=topic.is_unchosen, layout=layout
    )  # fmt: skip
    names = topic.settings if call.allows("TOPIC", topic.name, "DESCRIBE_CONFIGS") else _PUBLIC_SETTINGS
    return AdminResponse(topic=description, settings=_as_text(topic.settings, names))


def _create_topic(request: AdminRequest, call: Call) -> AdminResponse:
    call.check_creation(request.name)
    check_name(request.name)
    with contextlib.suppress(UnknownTopicError):
        call.broker.topics.find(request.name)
        return _describe_topic(request, call)
    partitions = None if request.partitions == -1 else check_count(request.partitions)
    PartitionBudget(call.broker.topics).take(partitions or 1)
    return _described(call.broker.engine.create_topic(request.name, partitions, _settings("topic", request)), call)


def _choose_partitions(request: AdminRequest, call: Call) -> AdminResponse:
    topic = authorized_topic(call, request.name, request.topic_id)
    if topic.is_unchosen:  # this completes the topic's creation
        if not call.allows("TOPIC", topic.name, "ALTER"):
            call.check_creation(topic.name)
        PartitionBudget(call.broker.topics).take(check_count(request.partitions) - 1)
        call.broker.engine.choose_partitions(topic, request.partitions)
    return _described(topic, call)


def _alter_topic(request: AdminRequest, call: Call) -> AdminResponse:
    partitions = None if request.partitions == -1 else request.partitions
    topic = authorized_topic(call, request.name, request.topic_id, "ALTER_CONFIGS" if partitions is None else "ALTER")
    if request.settings:
        call.check("TOPIC", topic.name, "ALTER_CONFIGS")
    if partitions is not None:
        PartitionBudget(call.broker.topics).take(topic.missing(check_count(partitions)))
    call.broker.store.topic(topic.name, create=False).alter(partitions=partitions, config=_settings("topic", request))
    return _described(call.broker.engine.current(topic), call)


def _list_scheduled(request: AdminRequest, call: Call) -> AdminResponse:
    queue = delayed.queue_of(authorized_topic(call, request.name, request.topic_id, "READ"))
    rows = call.broker.engine.read(delayed.page, queue, request.after[: len(queue) + SUFFIX.size])
    return AdminResponse(scheduled=[ScheduledRow(row_key=key, row_value=value) for key, value in rows])


def _count_scheduled(request: AdminRequest, call: Call) -> AdminResponse:
    topic = authorized_topic(call, request.name, request.topic_id)
    return AdminResponse(scheduled_count=delayed.count(call.broker.engine, topic))


# Groups


def _describe_groups(request: AdminRequest, call: Call) -> AdminResponse:
    """Describe the named groups, or all that the client may describe. Forbidden topics are omitted."""
    for group_id in request.group_ids:
        call.check("GROUP", group_id)
    if request.group_ids:
        groups = call.broker.store.admin.groups(*dict.fromkeys(request.group_ids))
    else:
        groups = list_groups(call.broker.engine, partial(call.allows, "GROUP"))
    is_visible = cache(partial(call.allows, "TOPIC"))
    return AdminResponse(groups=[_group(one, is_visible) for one in groups])


def _group(info: GroupInfo, is_visible: Callable[[str], bool]) -> GroupDescription:
    def names(topic_partitions: Iterable[TopicPartition]) -> list[PartitionName]:
        return [PartitionName(topic=topic, partition=number) for topic, number in topic_partitions if is_visible(topic)]

    def number(value: int | None) -> int:
        return -1 if value is None else value

    members = [
        MemberDescription(
            member_id=one.member_id, client_id=one.client_id, host=one.host, instance_id=one.instance_id,
            epoch=one.epoch, partitions=names(one.partitions), target=names(one.target),
        )
        for one in info.members
    ]  # fmt: skip
    partitions = [
        PartitionProgress(
            topic=one.topic, partition=one.partition, owner=one.owner, committed=number(one.committed), end=one.end,
            lag=number(one.lag), in_flight=number(one.in_flight), start=one.start, metadata=one.metadata,
            delayed=number(one.delayed),
        )
        for one in info.partitions
        if is_visible(one.topic)
    ]  # fmt: skip
    return GroupDescription(
        group_id=info.group_id, state=info.state, epoch=info.epoch, assignor=info.assignor, members=members,
        partitions=partitions, type=info.type,
    )  # fmt: skip


def _alter_offsets(request: AdminRequest, call: Call) -> None:
    call.check("GROUP", request.name, "READ")
    for name in {one.topic for one in request.offsets}:
        call.check("TOPIC", name, "READ")
    offsets = {TopicPartition(one.topic, one.partition): one.offset for one in request.offsets}
    call.broker.store.admin.alter_offsets(request.name, offsets)


def _delete_group(request: AdminRequest, call: Call) -> None:
    call.check("GROUP", request.name, "DELETE")
    call.broker.store.admin.delete_group(request.name)


# The store


def _describe_store(_request: AdminRequest, call: Call) -> AdminResponse:
    call.check("CLUSTER")
    settings = call.broker.engine.settings()
    return AdminResponse(settings=_as_text(settings, settings))


def _alter_store(request: AdminRequest, call: Call) -> None:
    call.check("CLUSTER", operation="ALTER_CONFIGS")
    call.broker.store.alter(**_settings("store", request))


def _flush(_request: AdminRequest, call: Call) -> None:
    if not call.broker.authorizer.rules().allows_some(call.client, "WRITE", "TOPIC"):
        call.check("CLUSTER", operation="IDEMPOTENT_WRITE")
    call.broker.engine.flush()


def _clear_acls(_request: AdminRequest, call: Call) -> None:
    call.check("CLUSTER", operation="ALTER")
    call.broker.store.admin.clear_acls()


def _describe_access(request: AdminRequest, call: Call) -> AdminResponse:
    def read(snapshot: Snapshot) -> AccessDescription | None:
        epoch = snapshot.positions.catalog
        if epoch == request.known_epoch:
            return None
        acls = (
            None if restriction(snapshot) is None else [AclDescription(**one._asdict()) for one in read_acls(snapshot)]
        )
        requires_login = call.broker.authorizer.had_users or bool(first_credentials(snapshot, 1))
        return AccessDescription(epoch=epoch, requires_login=requires_login, acls=acls)

    call.check("CLUSTER", operation="DESCRIBE")
    return AdminResponse(access=call.broker.engine.read(read))


_ACTIONS: Final[Mapping[int, tuple[Callable[[AdminRequest, Call], AdminResponse | None], str]]] = {
    Action.LIST_TOPICS: (_list_topics, READS),
    Action.DESCRIBE_TOPIC: (_describe_topic, READS),
    Action.DESCRIBE_TOPIC_SETTINGS: (_describe_topic, READS),
    Action.CREATE_TOPIC: (_create_topic, CHORES),
    Action.CHOOSE_PARTITIONS: (_choose_partitions, CHORES),
    Action.ALTER_TOPIC: (_alter_topic, CHORES),
    Action.LIST_SCHEDULED: (_list_scheduled, READS),
    Action.COUNT_SCHEDULED: (_count_scheduled, SCANS),
    Action.DESCRIBE_GROUPS: (_describe_groups, SCANS),
    Action.ALTER_OFFSETS: (_alter_offsets, CHORES),
    Action.DELETE_GROUP: (_delete_group, CHORES),
    Action.DESCRIBE_STORE: (_describe_store, READS),
    Action.ALTER_STORE: (_alter_store, CHORES),
    Action.FLUSH: (_flush, CHORES),
    Action.CLEAR_ACLS: (_clear_acls, CHORES),
    Action.DESCRIBE_ACCESS: (_describe_access, SCANS),
}
"""Each action's function, and the thread pool in which it runs."""

ENDPOINT = Endpoint(
    ADMIN,
    admin,
    versions=(0, 0),
    rights={"TOPIC": "DESCRIBE", "GROUP": "DESCRIBE", "CLUSTER": "DESCRIBE_CONFIGS"},
    limits=Limits(CHORES, max_items=MAX_ITEMS),
    quota=CONSUMER,
)
