"""The job of `queues`, as a Django task."""

from django.conf import settings

from kafkalite.contrib.django.compat import tasks
from tests.benchmarks.queues import job_in

_job = job_in(settings.DIRECTORY)


@tasks.task
def job(number: int) -> None:
    _job(number)
