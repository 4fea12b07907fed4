"""The hooks for PyInstaller, which finds them through an entry point in `pyproject.toml`.

Modules:

    hook-kafkalite  adds the modules and files that PyInstaller cannot find
    rthooks/        diverts helpers before the application starts

Helper is a term of `runtime`.
"""


def hook_directories() -> list[str]:
    """Return the directories that have hooks."""
    return list(__path__)
