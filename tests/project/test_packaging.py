"""The installation instructions are correct, and the sdist and the wheel are complete and usable.

The tests of the distributions need the `build` package and access to a package index.
"""

import ast
import os
import re
import shutil
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

import kafkalite
from tests.project.docs_kit import blocks

ROOT = Path(__file__).parents[2]
PACKAGE = ROOT / "kafkalite"
TEXT = {"", ".cfg", ".ini", ".json", ".md", ".py", ".sh", ".toml", ".txt", ".yaml", ".yml"}
NOT_SOURCE = re.compile(r"\.(?!ci$|github$|gitignore$).*|build|dist|site|.*\.egg-info|__pycache__")
MACHINE_PATH = re.compile(r"(?<![\w.$}<-])/(home|root|Users|work|tmp/venv)/\w")
EXTRAS = set(tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["optional-dependencies"])
INSTALL_BY_NAME = re.compile(
    r"""\b(?:pip[3x]? install|uv add) (?:[^`&|;#\n]* )?['"]?kafkalite(?![\w/-]| checkout|\[[\w,]+\] @ git\+)"""
)
INSTALL_BY_PATH = re.compile(r"pip install [^\n]*?(?:'\.|/kafkalite|\.tar\.gz)\[([\w,]+)\]")
SDIST_CONTENTS = {
    ".gitattributes",
    ".github",
    *("kafkalite", "docs", "examples", "tests", ".ci"),
    *("CHANGELOG.md", "CONTRIBUTING.md", "LICENSE", "README.md", "SECURITY.md"),
    *(".gitignore", "MANIFEST.in", "dev.py", "pyproject.toml", "zensical.toml"),
    *("PKG-INFO", "kafkalite.egg-info", "setup.cfg"),  # setuptools adds these
}
GENERATED = re.compile(r"/(\.venv|build|dist|jars|__pycache__|\.\w+_cache|\.hypothesis)/|\.(pyc|so)$|\.klite(-|$)")

pytestmark = pytest.mark.xdist_group("packaging")  # one worker runs these tests, so that they share one build


def find_in_project(pattern: re.Pattern[str]) -> list[tuple[Path, str]]:
    """Return the matches in all text files but this one."""
    paths = [path for path in text_files(ROOT) if path != Path(__file__)]
    return [(path, match) for path in paths for match in pattern.findall(path.read_text(encoding="utf-8"))]


def run(*command: str | Path, cwd: Path) -> str:
    """Run a command that cannot import from the checkout, and return its output."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    result = subprocess.run(command, cwd=cwd, env=environment, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


@pytest.mark.gate
def test_no_text_installs_kafkalite_by_name() -> None:
    assert find_in_project(INSTALL_BY_NAME) == []


@pytest.mark.parametrize(
    ("command", "is_by_name"),
    [
        ("pip install kafkalite", True),
        ("pip install -U pytest 'kafkalite[sql]'", True),
        ("uv add kafkalite==0.1.0", True),
        ("pip install '.[cli]' && kafkalite --help", False),
        ("pip install '../kafkalite[sql]'", False),
        ("pip install 'kafkalite[sql] @ git+file:///kafkalite'", False),
    ],
)
def test_installing_by_name_is_detected(command: str, is_by_name: bool) -> None:
    assert bool(INSTALL_BY_NAME.search(command)) is is_by_name


def test_the_installation_page_lists_every_extra() -> None:
    page = (ROOT / "docs" / "installation.md").read_text(encoding="utf-8")
    assert set(re.findall(r"^\| `(\w+)` \|", page, re.MULTILINE)) == EXTRAS


def test_extras_in_installation_commands_exist() -> None:
    commands = find_in_project(INSTALL_BY_PATH)
    assert commands
    assert [(path, extras) for path, extras in commands if not set(extras.split(",")) <= EXTRAS] == []


def test_extras_in_error_messages_exist() -> None:
    named = {
        ast.literal_eval(node.args[1])
        for path in PACKAGE.rglob("*.py")
        if "Extra(" in (source := path.read_text(encoding="utf-8"))
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Call) and ast.unparse(node.func) == "Extra"
    }
    assert named
    assert named <= EXTRAS


@pytest.fixture(scope="module")
def dist(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with the sdist and the wheel. By default, `build` makes the wheel from the sdist."""
    # A build writes to its source directory, so it gets a copy of the checkout. The copy leaves out what is large,
    # or is written by other tests meanwhile. It has a sample of each instead, which must not reach the sdist.
    source = tmp_path_factory.mktemp("source") / "kafkalite"
    ignored = shutil.ignore_patterns(".git", ".venv", ".hypothesis", ".*_cache", "__pycache__", ".coverage*")
    shutil.copytree(ROOT, source, ignore=ignored)
    for name in (".venv/site.py", ".hypothesis/example", ".mypy_cache/meta.json", "tests/__pycache__/conftest.pyc"):
        (source / name).parent.mkdir()
        (source / name).touch()

    directory = tmp_path_factory.mktemp("dist")
    run(sys.executable, "-m", "build", "--outdir", directory, source, cwd=directory)
    return directory


@pytest.fixture(scope="module")
def clean_python(dist: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The interpreter of a new virtual environment that has the wheel and no extras."""
    directory = tmp_path_factory.mktemp("venv")
    run(sys.executable, "-m", "venv", directory, cwd=directory)
    python = directory / "bin" / "python"
    run(python, "-m", "pip", "install", "-q", *dist.glob("*.whl"), cwd=directory)
    return python


@pytest.mark.gate
def test_the_sdist_has_no_stray_files(dist: Path) -> None:
    (sdist,) = dist.glob("*.tar.gz")
    with tarfile.open(sdist) as archive:
        names = archive.getnames()
    assert {name.split("/")[1] for name in names if "/" in name} == SDIST_CONTENTS
    assert [name for name in names if GENERATED.search(name)] == []


@pytest.mark.gate
def test_the_wheel_has_the_package_with_its_data_and_no_tests(dist: Path) -> None:
    (wheel,) = dist.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        names = {name for name in archive.namelist() if ".dist-info/" not in name}
    expected = [*PACKAGE.rglob("*.py"), *(PACKAGE / "console" / "static").iterdir(), PACKAGE / "py.typed"]
    expected.append(PACKAGE / "pyinstaller" / "rthooks.dat")
    assert names == {path.relative_to(ROOT).as_posix() for path in expected}
    assert wheel.name.endswith("-py3-none-any.whl")


def test_it_installs_without_a_compiler(dist: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CC", "false")
    (sdist,) = dist.glob("*.tar.gz")
    run(
        sys.executable,
        "-m",
        "pip",
        "install",
        "-q",
        "--no-deps",
        "--no-cache-dir",
        "--target",
        tmp_path,
        sdist,
        cwd=dist,
    )
    assert not list(tmp_path.rglob("*.so"))
    assert (tmp_path / "kafkalite" / "formats" / "records" / "kafka_v2.py").exists()


@pytest.mark.full
@pytest.mark.needs("micromamba")
def test_it_installs_and_runs_on_free_threaded_python(
    dist: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A dependency that has no wheel for this Python is compiled. Optimizing zstandard would take minutes.
    monkeypatch.setenv("CFLAGS", "-O0 -g0 -fno-lto")

    packages = "-c", "conda-forge", "python-freethreading=3.14", "pip"
    run("micromamba", "create", "-q", "-y", "-p", tmp_path / "python", *packages, cwd=tmp_path)
    python = tmp_path / "python" / "bin" / "python"
    assert "free-threading" in run(python, "-VV", cwd=tmp_path)
    run(python, "-m", "pip", "install", "-q", *dist.glob("*.tar.gz"), cwd=tmp_path)
    run(python, "-P", ROOT / "tests" / "kit" / "workload.py", "shop.klite", cwd=tmp_path)


@pytest.mark.full
@pytest.mark.parametrize("script", ["shop.py", "bank.py", "mailer.py"])
def test_the_wheel_runs_the_readme_example(clean_python: Path, tmp_path: Path, script: str) -> None:
    readme = blocks((ROOT / "README.md").read_text(encoding="utf-8"))
    example, output = next(pair for pair in pairwise(readme) if pair[0].title == script)
    (tmp_path / script).write_text(example.text, encoding="utf-8")

    printed = run(clean_python, script, cwd=tmp_path)

    assert output.is_output is True
    assert printed == output.text


@pytest.mark.full
@pytest.mark.parametrize(
    ("statement", "extra"),
    [
        ("kafkalite.connect(':memory:').sql('SELECT 1')", "sql"),
        ("kafkalite.connect(':memory:').topic('orders').to_arrow()", "sql"),
        ("kafkalite.serve(':memory:', port=0)", "wire"),
        (
            (
                "from kafkalite.network.replication.host import Host; "
                "Host('data/', 'a', 'a=one:9092,b=two:9092,c=three:9092')"
            ),
            "wire",
        ),
        ("kafkalite.connect('kafka://localhost:9092')", "kafka"),
        ("import kafkalite.backup", "backup"),
        ("import kafkalite.contrib.django", "django"),
        ("import kafkalite.contrib.dlt", "dlt"),
        ("import kafkalite.contrib.eventsourcing", "eventsourcing"),
        ("import kafkalite.contrib.opentelemetry", "opentelemetry"),
        ("import kafkalite.contrib.sentry", "sentry"),
        ("import kafkalite.metrics", "metrics"),
        ("import kafkalite.registry", "registry"),
        ("import kafkalite.sql", "sql"),
    ],
)
def test_a_missing_extra_is_named(statement: str, extra: str, clean_python: Path, tmp_path: Path) -> None:
    script = f"import kafkalite\ntry:\n    {statement}\nexcept Exception as error:\n    print(error)"
    assert f"pip install '.[{extra}]'" in run(clean_python, "-c", script, cwd=tmp_path)


@pytest.mark.full
def test_the_release_check_passes_for_the_sdist_and_the_wheel(dist: Path) -> None:
    output = run(sys.executable, ROOT / ".ci" / "check-dist", *dist.iterdir(), cwd=dist)

    # Each of the two distributions runs the README's three examples, and the test broker.
    assert output.count(" passed\n") == 8


def workflow_step(name: str) -> str:
    """Return the script of a step of the release workflow."""
    step = (ROOT / ".github" / "workflows" / "release.yml").read_text(encoding="utf-8").split(f"- name: {name}")[1]
    return re.findall(r"run: \|\n((?: {10}.*\n)+)", step)[0]


def test_a_release_stops_unless_its_tag_matches_the_version() -> None:
    command = ["bash", "-ec", workflow_step("The tag matches")]
    version = kafkalite.__version__
    for tag, status in ((f"v{version}", 0), (f"v{version}1", 1), ("v0.0.0", 1)):
        done = subprocess.run(command, cwd=ROOT, env=os.environ | {"GITHUB_REF_NAME": tag}, check=False)
        assert done.returncode == status


def text_files(tree: Path) -> Iterator[Path]:
    """Yield the project's text files."""
    for path in sorted(tree.iterdir()):
        if NOT_SOURCE.fullmatch(path.name):
            continue
        if path.is_dir():
            yield from text_files(path)
        elif path.suffix in TEXT:
            yield path


@pytest.mark.gate
def test_no_file_has_a_path_of_one_machine() -> None:
    paths = list(text_files(ROOT))
    assert {ROOT / "README.md", ROOT / ".ci" / "run", Path(__file__)} <= set(paths)
    assert [path for path in paths if MACHINE_PATH.search(path.read_text(encoding="utf-8"))] == []
