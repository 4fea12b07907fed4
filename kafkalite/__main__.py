"""`kafkalite`, or `python -m kafkalite`: runs the command line, or says how to install it.

The library does not need click and rich; the extra `cli` installs them.
"""

import sys

from kafkalite.errors import missing_extra
from kafkalite.system import streams

CLI_PACKAGES = {"click", "rich_click", "rich"}


def main() -> None:
    """Run the command line. Exits 2 if the extra `cli` is not installed, 130 on Ctrl-C."""
    try:
        from kafkalite.cli import cli  # noqa: PLC0415  (it needs the extra)
    except ModuleNotFoundError as error:
        package = (error.name or "").partition(".")[0]
        if package not in CLI_PACKAGES:
            raise
        message = missing_extra("the command line", "cli", error)
        sys.stderr.write(f"kafkalite: {message}\n")
        sys.exit(2)
    except KeyboardInterrupt:
        sys.exit(130)
    streams.prepare()
    cli(prog_name="kafkalite", windows_expand_args=False)  # `*` in a topic pattern is not a file name


if __name__ == "__main__":
    main()
