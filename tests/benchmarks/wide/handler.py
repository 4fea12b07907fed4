"""The handler of the pools. It has a module of its own, so that a worker imports nothing else of the benchmarks."""


def handle(job):
    """Do nothing, so that only the pool's own work is measured."""
