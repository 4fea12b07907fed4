"""The first start of a replicated store whose replicas have an earlier format.

Replicas are byte-identical, and two migrations of the same journal are not. So only one host migrates its replica: the
first in-sync one that makes itself the only in-sync replica in etcd. It then takes over, as after a recovery. The other
hosts receive a copy.
"""

from kafkalite.errors import ConfigError
from kafkalite.network.replication.etcd import Etcd
from kafkalite.network.replication.leader import new_term
from kafkalite.network.replication.record import FLOOR, RECORD, LeadershipRecord, replica_id_of
from kafkalite.runtime.log import log
from kafkalite.storage.journal.place import Place
from kafkalite.storage.journal.superblock import Superblock
from kafkalite.storage.migration.migrate import journal_end
from kafkalite.storage.old_format import locate_migrated


def migrate_if_first(place: Place, block: Superblock, host: str, etcd: Etcd) -> bool:
    """Migrate a host's replica, whose superblock is `block`. Return False if it needs the leader's copy instead.

    Raises `ConfigError`, `CorruptRecordError` and `EtcdUnavailableError`.
    """
    stored, floor = etcd.get(RECORD, FLOOR)
    record = LeadershipRecord.from_value(stored.value) if stored.value else None
    if record is None or record.store != block.store_id.hex():
        raise ConfigError(
            f"{place.path} is a replica of format 1, but etcd has no record of its store. Check --peers and --etcd. If "
            "etcd's data was lost, run `kafkalite cluster recover` with the earlier release, and then upgrade"
        )

    replica_id = replica_id_of(host, block.copy)
    if replica_id not in record.in_sync:
        return False
    # Reading the journal also proves that it is intact, before the other replicas are given up.
    end = journal_end(place, block)
    if floor.value and end.position < floor.value[0]:
        log().error("%s lacks acknowledged commits, so it waits for a copy", replica_id)
        return False

    alone = record._replace(epoch=record.epoch + 1, leader=replica_id, in_sync=[replica_id], term=new_term())
    is_written, _ = etcd.replace(RECORD, stored, alone.to_write())
    if not is_written:
        return False

    etcd.put(FLOOR, None)  # The new journal has other positions.
    log().warning("%s migrates its store from format 1, and the other hosts will copy it", replica_id)
    locate_migrated(place.path, as_replica=True)
    return True
