"""The public classes that are imported from `kafkalite.reports` and `kafkalite.stats`, instead of from `kafkalite`."""

import inspect

from kafkalite import reports
from kafkalite.stats import DiskPart, DiskUsage, PartitionStats, Stats

REPORTS = {name: value for name, value in inspect.getmembers(reports, inspect.isclass) if name in reports.__all__}
REPORTS |= {"DiskPart": DiskPart, "DiskUsage": DiskUsage, "PartitionStats": PartitionStats, "Stats": Stats}
