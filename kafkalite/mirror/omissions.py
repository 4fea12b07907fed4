"""What a mirror does not copy, so that a migration leaves nothing behind silently."""

from collections.abc import Callable, Collection, Hashable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from kafkalite import KafkaliteError, Store
from kafkalite.errors import UnknownTopicError, UnsupportedError
from kafkalite.mirror.mirrored_topic import MirroredTopic
from kafkalite.runtime.log import log

SCHEDULED: Final = "scheduled records"
GROUP_OFFSETS: Final = "group offsets"
USERS: Final = "users"
ACLS: Final = "ACLs"
GROUP_SETTINGS: Final = "group settings"


class Omissions:
    """One description for each subject that is currently left behind. Each subject is logged once."""

    def __init__(self) -> None:
        self.descriptions: dict[str, str] = {}
        self._logged: set[str] = set()

    def add(self, subject: str, description: str) -> None:
        """Record that something is not copied, or update its description."""
        self.descriptions[subject] = description
        if subject not in self._logged:
            self._logged.add(subject)
            log("kafkalite.mirror").warning("not copied: %s", description)

    def remove(self, subject: str) -> None:
        """Record that something is not left behind, or no longer."""
        self.descriptions.pop(subject, None)

    def find_scheduled(self, topics: Iterable[MirroredTopic]) -> None:
        """Look for records that are waiting for their due time in the source."""
        counts = []
        for topic in topics:
            with suppress(UnknownTopicError):  # The next read notices that the topic was deleted.
                if count := topic.source.scheduled_count():
                    counts.append(f"{count} in topic {topic.name!r}")

        if not counts:
            self.remove(SCHEDULED)
            return
        self.add(
            SCHEDULED,
            f"scheduled records, such as delayed tasks ({', '.join(counts)}): keep the mirror running until they are "
            "due, or move the store with a backup",
        )

    def find_configuration(self, source: Store, target: Store) -> None:
        """Look for users, ACLs and settings of groups that only the source has."""
        self._find_missing(USERS, source.admin.users, target.admin.users, "kafkalite user add")
        self._find_missing(ACLS, source.admin.acls, target.admin.acls, "kafkalite acl add")

        group_ids: list[str] = []
        with suppress(KafkaliteError):
            group_ids = [group.group_id for group in source.admin.groups() if group.group_id]
        list_source = partial(_group_settings, source, group_ids)
        list_target = partial(_group_settings, target, group_ids)
        self._find_missing(GROUP_SETTINGS, list_source, list_target, "kafkalite group config")

    def _find_missing(
        self,
        subject: str,
        list_source: Callable[[], Collection[Hashable]],
        list_target: Callable[[], Collection[Hashable]],
        command: str,
    ) -> None:
        """Report how many items only the source has, and the `command` that creates them. If none, clear `subject`."""
        # Copying records needs no right to list users or ACLs, so a failure here must not stop the mirror.
        try:
            missing = set(list_source())
        except UnsupportedError:  # For example, a cluster without an authorizer has no ACLs.
            return
        except KafkaliteError as error:
            self.add(subject, f"{subject}, if the source has any. They cannot be listed: {error}")
            return

        if missing:
            with suppress(KafkaliteError):
                missing -= set(list_target())
        if missing:
            self.add(subject, f"{subject} ({len(missing)}): create them in the target, with `{command}`")
        else:
            self.remove(subject)


def _group_settings(store: Store, group_ids: Iterable[str]) -> set[tuple[str, str, str]]:
    """Return the group id, the name and the value of each setting that these groups have."""
    return {
        (group_id, name, str(value))
        for group_id in group_ids
        for name, value in store.admin.group_settings(group_id).items()
    }
