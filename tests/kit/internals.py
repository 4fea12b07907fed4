"""Access to the local backend's objects behind the public classes."""

from typing import Any

from kafkalite import ConsumerGroup
from kafkalite.local.groups.consumer import LocalMember
from kafkalite.local.groups.member import Membership


def membership(group: ConsumerGroup[Any, Any]) -> Membership:
    """Return the current membership of a group that has been entered, on a local store."""
    assert isinstance(group._session.member, LocalMember)
    return group._session.member.membership
