"""The errors that the backend adds to `TaskResult.errors`. Results store their import paths, so they cannot move."""


class TaskCanceledError(Exception):
    """The task was canceled while it was waiting for a worker."""


class WorkerLostError(Exception):
    """An attempt has no outcome: its worker crashed, exceeded the job timeout, or could not reach the store."""
