"""The targets of the contract, and how a test leaves one out."""

import pytest

TARGETS = ("file", "directory", "memory", "served", "kafka")


def over(**left_out: str) -> pytest.MarkDecorator:
    """Run a test over all targets but these, each with its reason."""
    assert set(left_out) <= set(TARGETS)
    return pytest.mark.parametrize("target", [case(name, left_out.get(name)) for name in TARGETS], indirect=True)


def case(name: str, reason: str | None = None) -> object:
    """A target as a parameter."""
    marks = [pytest.mark.full] if name == "kafka" else []
    if name in {"served", "kafka"}:
        marks.append(pytest.mark.real_time)
    if reason is not None:
        marks.append(pytest.mark.skip(reason=reason))
    return pytest.param(name, marks=marks)
