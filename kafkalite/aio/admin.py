"""Admin: the administrative calls of a store, for asyncio. Each runs in a thread."""

from typing import Any

import kafkalite  # Annotations use its lazy names, so that `get_type_hints` works without eager imports.
from kafkalite.aio.forwarding import in_thread
from kafkalite.aio.twins import twin_of
from kafkalite.api import admin as sync
from kafkalite.runtime.habits import AnswersHabits
from kafkalite.system.loop.threads import MAINTENANCE


@twin_of(sync.Admin)
class Admin(metaclass=AnswersHabits):
    """The administration of a store, available as `store.admin`: users, ACLs, groups, brokers and statistics.

    It corresponds to Kafka's `Admin`, except that topics are managed through `Store` and `Topic`. Tasks may share it.

    Methods raise `ClosedError` once the store is closed, and `StorePermissionError` if they write to a read-only store
    or an ACL denies access. Over `kafka://`, any call that contacts a broker can raise `KafkaTimeoutError`.

    Canceling a task does not stop a call that it has started.
    """

    def __init__(self, store: "kafkalite.aio.Store") -> None:
        self._store = store
        self._context = store._context
        self._sync = store._sync.admin

    def __repr__(self) -> str:
        return f"<aio.Admin of {self._context.backend.location!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle as `store.admin`."""
        return getattr, (self._store, "admin")

    def _checked_sync(self) -> sync.Admin:
        """Return the blocking object, or raise `ClosedError` if the store is closed."""
        self._context.check_open()
        return self._sync

    users = in_thread(sync.Admin.users)
    add_user = in_thread(sync.Admin.add_user)
    delete_user = in_thread(sync.Admin.delete_user)

    acls = in_thread(sync.Admin.acls)
    add_acls = in_thread(sync.Admin.add_acls)
    delete_acls = in_thread(sync.Admin.delete_acls)
    clear_acls = in_thread(sync.Admin.clear_acls)

    groups = in_thread(sync.Admin.groups)
    alter_offsets = in_thread(sync.Admin.alter_offsets)
    alter_share_group_offsets = in_thread(sync.Admin.alter_share_group_offsets)
    group_settings = in_thread(sync.Admin.group_settings)
    alter_group = in_thread(sync.Admin.alter_group)
    delete_group = in_thread(sync.Admin.delete_group)

    brokers = in_thread(sync.Admin.brokers, MAINTENANCE)
    stats = in_thread(sync.Admin.stats, MAINTENANCE)
    disk_usage = in_thread(sync.Admin.disk_usage, MAINTENANCE)
    partition_stats = in_thread(sync.Admin.partition_stats, MAINTENANCE)

    @property
    def cluster_id(self) -> str:
        """The cluster id that Kafka clients see (KIP-78). A backup has the same id as its store."""
        return self._checked_sync().cluster_id

    async def copy_permissions(self, source: "kafkalite.aio.Store") -> None:
        """Set the mode, group and owner of this store's files to those of another store.

        The rest is as in `kafkalite.Admin.copy_permissions`.
        """
        admin = self._checked_sync()
        await self._context.threads.call(lambda: admin.copy_permissions(source._sync), MAINTENANCE)
