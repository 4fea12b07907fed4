"""Real PyInstaller builds, without any option for kafkalite."""

import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kit import packaged_application
from tests.kit.packaged_application import CORE, EXTRAS

MAIN = """
import multiprocessing, os
import packaged_application

def job(record, original=packaged_application.job):
    original(record)

if __name__ == "__main__":
    if not os.path.exists("forgets"):
        multiprocessing.freeze_support()
    packaged_application.job = job
    packaged_application.main(with_extras=os.path.exists("extras"))
"""
UNUSED = "pandas polars IPython django mypy pytest hypothesis setuptools tkinter gevent pydantic"
"""Packages of the development environment that would only slow down the build."""
LARGE = "duckdb pyarrow numpy grpc_tools confluent_kafka obstore cryptography rich uvicorn starlette prompt_toolkit"


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("bundle", [pytest.param("onefile", marks=pytest.mark.release), "onedir"])
def test_a_build_works_and_never_starts_the_application_again(tmp_path: Path, bundle: str) -> None:
    pytest.importorskip("PyInstaller")
    shutil.copy(packaged_application.__file__, tmp_path)
    (tmp_path / "shop.py").write_text(MAIN)
    has_extras = bundle == "onedir"
    excluded = [f"--exclude-module={module}" for module in f"{UNUSED} {'' if has_extras else LARGE}".split()]
    subprocess.run([sys.executable, "-m", "PyInstaller", f"--{bundle}", *excluded, "shop.py"], cwd=tmp_path, check=True)
    program = tmp_path / "dist" / ("shop/shop" if has_extras else "shop")

    def run(mode: str) -> dict[str, str]:
        (tmp_path / mode).mkdir()
        (tmp_path / mode / mode).touch()
        done = subprocess.run([program], cwd=tmp_path / mode, capture_output=True, text=True, check=False, env={})
        assert not done.stderr, done.stderr
        return json.loads(done.stdout)

    assert run("core") == CORE
    refused = run("forgets")
    assert "call multiprocessing.freeze_support()" in refused["pool"]
    assert refused | {"pool": "job"} == CORE
    if has_extras:
        assert run("extras") == CORE | EXTRAS
