"""Programs whose `sys.executable` is not Python, or whose modules are not files."""

import json
import subprocess
import sys
import sysconfig
import zipfile
from pathlib import Path

import pytest

import kafkalite
from tests.kit import packaged_application
from tests.kit.packaged_application import CORE, EXTRAS


def run_archive(directory: Path, code: str) -> subprocess.CompletedProcess[str]:
    """Run a zipapp that contains kafkalite. Without `site`, the installed one is not found."""
    root = Path(kafkalite.__file__).parents[1]
    with zipfile.ZipFile(directory / "shop.pyz", "w") as archive:
        for path in root.glob("kafkalite/**/*"):
            if "__pycache__" not in path.parts:
                archive.write(path, path.relative_to(root))
        archive.write(packaged_application.__file__, "shop.py")
        archive.writestr("__main__.py", f"import sys; sys.path.append({sysconfig.get_path('platlib')!r})\n{code}")
    return subprocess.run(
        [sys.executable, "-S", "shop.pyz"], cwd=directory, capture_output=True, text=True, check=False
    )


def run_embedded(directory: Path, setup: str) -> dict[str, str]:
    (directory / "uwsgi").write_text("#!/bin/sh\ntouch restarted\n")
    (directory / "uwsgi").chmod(0o755)
    kit = str(Path(packaged_application.__file__).parent)
    code = f"import sys; {setup}; sys.path.append({kit!r}); import packaged_application as shop; shop.main()"
    done = subprocess.run([sys.executable, "-c", code], cwd=directory, capture_output=True, text=True, check=False)
    assert done.stderr == ""
    assert not (directory / "restarted").exists()
    return json.loads(done.stdout)


@pytest.mark.full
def test_everything_runs_from_a_zip_file(tmp_path: Path) -> None:
    done = run_archive(tmp_path, "import shop; shop.main(with_extras=True)")
    assert not done.stderr, done.stderr
    assert json.loads(done.stdout) == CORE | EXTRAS


@pytest.mark.full
def test_a_handler_in_the_main_module_of_an_archive_is_refused(tmp_path: Path) -> None:
    done = run_archive(tmp_path, "import shop\ndef job(record): pass\nshop.job = job; shop.main()")
    assert "it is in a `__main__.py`" in done.stderr


@pytest.mark.parametrize("executable", ["./uwsgi", "", None])
def test_an_embedded_interpreter_starts_the_one_of_its_environment(tmp_path: Path, executable: str | None) -> None:
    assert run_embedded(tmp_path, f"sys.executable = {executable!r}") == CORE


@pytest.mark.parametrize(
    ("setup", "remedy"),
    [("sys.frozen = True", "PyInstaller"), ("sys.exec_prefix = sys.base_exec_prefix = '.'", "set_executable")],
)
def test_without_an_interpreter_a_pool_is_refused_and_repair_rebuilds(tmp_path: Path, setup: str, remedy: str) -> None:
    report = run_embedded(tmp_path, f"sys.executable = './uwsgi'; {setup}")
    assert remedy in report.pop("pool")
    assert report == {"repair": "index", "serve": True}
