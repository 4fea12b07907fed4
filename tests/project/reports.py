"""The public types that are imported from the module of their operation, instead of from `kafkalite`."""

from kafkalite.api.dead_letters import ResendReport
from kafkalite.model import CompactReport
from kafkalite.stats import PartitionStats, Stats
from kafkalite.storage.copy.backup import BackupReport
from kafkalite.storage.repair.check import Report
from kafkalite.storage.repair.repair import RepairReport
from kafkalite.storage.repair.vacuum import VacuumReport

REPORTS = {
    one.__name__: one
    for one in (BackupReport, CompactReport, PartitionStats, RepairReport, Report, ResendReport, Stats, VacuumReport)
}
