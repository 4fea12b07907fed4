"""The command line. `app` has the root command and the command table; each command has its own module.

`options` and `output` handle arguments and printing for all commands. `position` and `record_format` parse positions
and record formats.
"""

from kafkalite.cli.app import cli

__all__ = ["cli"]
