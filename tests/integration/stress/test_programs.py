"""A few random programs, compared with a model of their order and progress. `tests/soak/stress` runs thousands."""

from itertools import islice
from pathlib import Path
from typing import Final

import pytest

from tests.integration.stress.programs.canaries import CANARIES
from tests.integration.stress.programs.draft import features_of
from tests.integration.stress.programs.runner import run_programs, seeds_with
from tests.kit.procs import ChildError

MAX_CANARY_PROGRAMS: Final = 100
"""A run stops at the first objection, which usually comes after a few programs."""

pytestmark = pytest.mark.needs("fork")


@pytest.mark.gate
def test_programs_with_each_feature_agree_with_the_model(seed: int, tmp_path: Path) -> None:
    for api in ("blocking", "asyncio"):
        seeds = {next(seeds_with({feature}, api, seed)) for feature in features_of(api)}

        run_programs(tmp_path, "file", api, sorted(seeds))


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
@pytest.mark.parametrize("rule", CANARIES)
def test_the_model_objects_without_a_rule(rule: str, api: str, seed: int, tmp_path: Path) -> None:
    canary = CANARIES[rule]
    seeds = islice(seeds_with(canary.features, api, seed), MAX_CANARY_PROGRAMS)

    with pytest.raises(ChildError, match=canary.objection):
        run_programs(tmp_path, "file", api, seeds, canary=rule)
