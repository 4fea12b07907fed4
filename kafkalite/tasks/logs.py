"""The log of this package."""

from typing import Final

from kafkalite.runtime.log import RepeatedLog, log

logger: Final = log("kafkalite.tasks")
rarely: Final = RepeatedLog(logger.name)
"""For messages that can repeat without limit, as during an outage."""
