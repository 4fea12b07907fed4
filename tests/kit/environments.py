"""Virtual environments for programs whose dependencies conflict with those of the tests."""

import shutil
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]


def python_with(directory: Path, *packages: str) -> Path:
    """Create an environment with `kafkalite[wire]` and these packages, and return its interpreter."""
    # A build writes to its source directory, so parallel tests each need a copy.
    source = directory / "source"
    shutil.copytree(ROOT / "kafkalite", source / "kafkalite", ignore=shutil.ignore_patterns("__pycache__"))
    for file in filter(Path.is_file, ROOT.iterdir()):
        shutil.copy(file, source)

    subprocess.run([sys.executable, "-m", "venv", "--without-pip", directory / "environment"], check=True)
    python = directory / "environment" / "bin" / "python"
    install = [sys.executable, "-m", "uv", "pip", "install", "-q", "-p", str(python)]
    subprocess.run([*install, ".[wire]", *packages], cwd=source, check=True)
    return python
