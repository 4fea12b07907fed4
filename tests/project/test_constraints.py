"""`.ci/constraints.txt` pins what `pyproject.toml` requires. If a test here fails, run `.ci/pin`."""

import re
import tomllib
from itertools import chain, product
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.kit.table import for_each

ROOT = Path(__file__).parents[2]
LINES = [line for line in (ROOT / ".ci" / "constraints.txt").read_text().splitlines() if not line.startswith("#")]
ENVIRONMENTS = [
    {"python_version": f"3.{minor}", "python_full_version": f"3.{minor}.0", "sys_platform": platform}
    for minor, platform in product((14, 15), ("linux", "darwin", "win32"))
]


def applicable(lines: list[str], environment: dict[str, str]) -> list[Requirement]:
    return [
        requirement
        for requirement in map(Requirement, lines)
        if requirement.marker is None or requirement.marker.evaluate(environment)
    ]


def pinned_versions(environment: dict[str, str]) -> dict[str, str]:
    return {pin.name: str(pin.specifier).removeprefix("==") for pin in applicable(LINES, environment)}


@for_each(LINES)
def test_a_line_has_only_a_version_and_a_marker(line: str) -> None:
    assert re.fullmatch(r"[a-z0-9-]+==[\w.]+( ; [^/@:]+)?", line)


@for_each(ENVIRONMENTS)
def test_each_requirement_is_pinned_within_its_range(environment: dict[str, str]) -> None:
    pyproject = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
    extras = chain.from_iterable(pyproject["project"]["optional-dependencies"].values())
    lines = [*pyproject["build-system"]["requires"], *pyproject["project"]["dependencies"], *extras]
    versions = pinned_versions(environment)

    for requirement in applicable(lines, environment):
        if requirement.name != "kafkalite":
            assert versions[canonicalize_name(requirement.name)] in requirement.specifier, requirement


def test_the_pinned_django_has_tasks() -> None:
    versions = pinned_versions({"python_version": "3.14", "python_full_version": "3.14.0"})
    assert versions["django"] in Requirement("django>=6").specifier
