"""The GitHub workflows run fixed versions of their actions, and publish only the distributions that they tested.

The scripts that they run name tests that exist.
"""

import re
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.kit.table import for_each

ROOT = Path(__file__).parents[2]
WORKFLOWS = ROOT / ".github" / "workflows"


def inputs_of(job: dict[str, Any], action: str) -> list[dict[str, Any]]:
    return [step.get("with", {}) for step in job["steps"] if step.get("uses", "").startswith(f"actions/{action}@")]


@for_each(sorted(WORKFLOWS.iterdir()))
def test_actions_are_pinned_by_commit_hash(path: Path) -> None:
    actions = re.findall(r"\buses: *(.*)", path.read_text())
    assert actions
    assert [action for action in actions if not re.fullmatch(r"[\w/-]+@[0-9a-f]{40} # v\d+\.\d+\.\d+", action)] == []


def test_distributions_are_downloaded_by_the_ids_that_their_jobs_report() -> None:
    jobs = yaml.safe_load((WORKFLOWS / "release.yml").read_text())["jobs"]
    download = {"artifact-ids": "${{ needs.distributions.outputs.artifact }}", "path": "dist"}

    assert jobs["distributions"]["outputs"] == {"artifact": "${{ steps.upload.outputs.artifact-id }}"}
    assert inputs_of(jobs["platforms"], "download-artifact") == [download]
    assert inputs_of(jobs["publish-package"], "download-artifact") == [download]
    assert "platforms" in jobs["publish-package"]["needs"]


def test_pull_requests_run_the_project_tier() -> None:
    workflow = yaml.safe_load((WORKFLOWS / "test.yml").read_text())
    triggers = workflow[True]  # YAML 1.1 reads the key `on` as a boolean.
    commands = [step.get("run", "") for step in workflow["jobs"]["project"]["steps"]]

    assert "pull_request" in triggers
    assert any(re.search(r"pytest .* tests/project$", command) for command in commands)


@pytest.mark.needs("bash")
@for_each(["full", "run"])
def test_a_script_names_only_tests_that_exist(name: str) -> None:
    """Otherwise, a renamed file is noticed only when the part of the full run that names it is reached."""
    patterns = re.findall(r"(?<![\w-])tests/[\w/{},.]+", (ROOT / ".ci" / name).read_text())
    expansion = subprocess.run(["bash", "-c", f"echo {' '.join(patterns)}"], capture_output=True, text=True, check=True)
    paths = expansion.stdout.split()
    assert paths
    assert [path for path in paths if not (ROOT / path).exists()] == []
