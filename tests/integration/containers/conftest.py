"""A volume that the host shares with containers."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from tests.integration.containers.kit import Start
from tests.kit import containers


@pytest.fixture
def host_store(path: Path) -> Iterator[kafkalite.Store]:
    """A store that the host keeps open, and that all users of containers may write. It has the topic "jobs"."""
    kafkalite.connect(path).close()
    containers.share_with_group(path.parent)
    with kafkalite.connect(path) as store:
        store.topic("jobs", value=int)
        yield store
        assert store.check().ok


@pytest.fixture
def start(path: Path) -> Iterator[Start]:
    """A function that runs a function of `programs` in a new container, in which `path` has another location."""
    with contextlib.ExitStack() as stack:

        def start_program(name: str, *arguments: object, **options: Any) -> containers.Container:
            options.setdefault("env", {"STORE": path.name})
            reference = f"tests.integration.containers.programs:{name}"
            return stack.enter_context(containers.function(reference, *arguments, volume=path.parent, **options))

        yield start_program
