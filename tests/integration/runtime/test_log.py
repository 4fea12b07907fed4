"""The package's loggers in a process that has not configured `logging`."""

from tests.kit import procs

LOGGERS = ["kafkalite", "kafkalite.mirror", "kafkalite.sql", "kafkalite.tasks", "kafkalite.workers"]
PROGRAM = """
import logging, sys
import kafkalite.mirror, kafkalite.sql.pipeline, kafkalite.tasks, kafkalite.workers
from kafkalite.runtime.log import end_silence

for name in sys.argv[1:]:
    logging.getLogger(name).warning("too early")
end_silence()
for name in sys.argv[1:]:
    logging.getLogger(name).warning(name)
"""


def test_every_logger_is_silent_until_a_pool_ends_the_silence() -> None:
    with procs.python(PROGRAM, *LOGGERS) as child:
        child.succeed()

    assert child.complaints == LOGGERS
