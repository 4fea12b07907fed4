"""The public types that are imported from the module of their operation, instead of from `kafkalite`."""

from kafkalite.api.dead_letters import ResendReport
from kafkalite.stats import PartitionStats, Stats
from kafkalite.storage.maintenance.backup import BackupReport
from kafkalite.storage.maintenance.check import Report
from kafkalite.storage.maintenance.cleaner import CompactReport
from kafkalite.storage.maintenance.repair import RepairReport
from kafkalite.storage.maintenance.vacuum import VacuumReport

REPORTS = {
    one.__name__: one
    for one in (BackupReport, CompactReport, PartitionStats, RepairReport, Report, ResendReport, Stats, VacuumReport)
}
