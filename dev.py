"""Run the demo or the tests in a checkout. Both first install what they need in `.venv`.

    python3 dev.py demo [OPTIONS]      the demo; --help lists its options
    python3 dev.py test [ARGUMENTS]    the quick tests; the arguments are pytest's

They install the versions in `.ci/constraints.txt`, or others if those cannot be installed on this machine.
pytest runs in the checkout's root, unless an argument is a path in the current directory.
On Windows, write `py` for `python3`.
"""

import hashlib
import importlib.util
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent
VENV = ROOT / ".venv"
PYTHON = VENV / ("Scripts/python.exe" if os.name == "nt" else "bin/python")
CONSTRAINTS = ".ci/constraints.txt"  # relative to ROOT, because uv splits a path at its spaces
MIN_PYTHON = (3, 14)
TEST_WORKERS = min((os.cpu_count() or 1) + 1, 8)
COMMANDS = {  # the arguments of `pip install`, and those of `python -m`
    # Of the extra `wire`, the demo needs only crc32c. Where lz4 has no wheel, building it takes longer than the demo.
    "demo": (["-e", ".[cli,kafka,sql]", "crc32c"], ["examples.flights"]),
    "test": (["-e", ".[test]"], ["pytest", "-q", "-n", str(TEST_WORKERS), "-m", "quick", "--assert=plain"]),
}
VERSIONED = f"python{sys.version_info.major}.{sys.version_info.minor}"
COMPILER_ADVICE = {
    "darwin": "run `xcode-select --install`",
    "win32": "install the Microsoft C++ Build Tools",
}.get(sys.platform, f"install gcc and Python's headers (Debian, Ubuntu: `sudo apt install gcc {VERSIONED}-dev`)")


def run_module(*arguments: str, cwd: Path = ROOT, env: "dict[str, str] | None" = None) -> int:
    """Print and run `python -m ARGUMENTS` in the environment, and return its exit status."""
    print(f"\n$ {PYTHON.relative_to(ROOT)} -m {shlex.join(arguments)}", flush=True)
    return subprocess.call([PYTHON, "-m", *arguments], cwd=cwd, env=env)


def can_run(code: str) -> bool:
    """Return whether the environment's Python runs `code` without an error."""
    try:
        return subprocess.call([PYTHON, "-c", code], cwd=ROOT, stderr=subprocess.DEVNULL) == 0
    except OSError:
        return False


def create_environment() -> None:
    """Create `.venv`, or check the existing one."""
    if VENV.exists():
        if not can_run(f"import sys; sys.exit(sys.version_info < {MIN_PYTHON})"):
            sys.exit(f"{VENV} has no working Python 3.14 or newer. Delete it, and run this command again.")
        return
    if not all(map(importlib.util.find_spec, ("venv", "ensurepip"))):
        sys.exit(
            "This Python cannot create virtual environments. Install its venv module "
            f"(Debian, Ubuntu: `sudo apt install {VERSIONED}-venv`), and run this command again."
        )
    print(f"Creating a virtual environment in {VENV}", flush=True)
    is_created = False
    try:
        is_created = subprocess.call([sys.executable, "-m", "venv", VENV]) == 0
    finally:
        if not is_created:  # also after Ctrl-C
            shutil.rmtree(VENV, ignore_errors=True)
    if not is_created:
        sys.exit(f"{VENV} could not be created. Check that the directory is writable, and that the disk has space.")


def try_install(requirements: "list[str]", *, is_pinned: bool) -> bool:
    """Install with uv, which is faster, or else with pip, which knows its mirrors. Return whether that succeeded."""
    uv_options = ["--python", VENV.name]
    pip_environment = dict(os.environ)
    if is_pinned:
        uv_options += ["--constraint", CONSTRAINTS, "--build-constraint", CONSTRAINTS]
        # Before pip 25.3, only a variable can pin the requirements of a build.
        url = (ROOT / CONSTRAINTS).as_uri()
        pip_environment.update(PIP_CONSTRAINT=url, PIP_BUILD_CONSTRAINT=url)

    has_uv = can_run("import uv") or run_module("pip", "install", "--quiet", "uv", env=pip_environment) == 0
    if has_uv and run_module("uv", "pip", "install", *uv_options, *requirements) == 0:
        return True
    return run_module("pip", "install", *requirements, env=pip_environment) == 0


def install(command: str) -> None:
    """Install what a command needs, with the pinned versions if possible."""
    requirements, _ = COMMANDS[command]
    sources = [ROOT / "pyproject.toml", ROOT / CONSTRAINTS]
    inputs = [os.fsencode(ROOT), *map(str.encode, requirements), *map(Path.read_bytes, sources)]
    digest = hashlib.sha256(b"".join(inputs)).hexdigest()
    stamp = VENV / f"installed-{command}"
    if stamp.exists() and stamp.read_text() == digest:  # so a second run needs no network
        return

    if not can_run("import pip"):  # as in an environment from `uv venv`
        run_module("ensurepip")
    is_installed = try_install(requirements, is_pinned=True)
    if not is_installed:
        print(
            f"\nThe pinned versions in {CONSTRAINTS} could not be installed on this machine: see the error above.\n"
            "Continuing without the pins, so some versions may be untested. To try the pins again, delete .venv."
        )
        is_installed = try_install(requirements, is_pinned=False)
    if not is_installed:
        sys.exit(
            "The installation failed. If a download failed, check the network and proxy settings. "
            f"If a dependency could not be built, {COMPILER_ADVICE}."
        )
    stamp.write_text(digest)


def main(arguments: "list[str]") -> int:  # quoted, so that an old Python gets as far as the version check
    """Run a command, and return the exit status."""
    if not arguments or arguments[0] not in COMMANDS:
        print(__doc__, end="")
        return 0 if arguments in (["-h"], ["--help"]) else 2
    if sys.version_info < MIN_PYTHON:
        sys.exit(f"kafkalite needs Python 3.14 or newer, not {VERSIONED}. Try `python3.14 dev.py {arguments[0]}`.")
    _, module = COMMANDS[arguments[0]]
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # otherwise each process compiles all modules again
    try:
        create_environment()
        install(arguments[0])
    except KeyboardInterrupt:
        return 130
    signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl-C also reaches the command, which needs time to clean up
    if arguments[0] == "test":
        paths = (argument.partition("::")[0] for argument in arguments[1:])
        has_relative_path = any(os.access(path, os.F_OK) and not Path(path).is_absolute() for path in paths)
        return run_module(*module, *arguments[1:], cwd=Path.cwd() if has_relative_path else ROOT)
    os.environ.update(PYTHONSAFEPATH="1", PYTHONPATH=str(ROOT))  # import nothing from the working directory
    return run_module(*module, *arguments[1:], cwd=Path.cwd())


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
