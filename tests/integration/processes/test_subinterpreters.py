"""mod_wsgi runs each application in a subinterpreter. Only the first that imports kafkalite may use it."""

from pathlib import Path

from tests.kit import procs

APPLICATION = """
try:
    import kafkalite
except Exception as error:
    print(repr(error))
else:
    with kafkalite.connect("shop.klite") as store:
        print(store.topic("orders").append(b"tea").offset)
"""
HOST = """
import os, sys
import _interpreters as interpreters
first, second = interpreters.create("legacy"), interpreters.create("legacy")

interpreters.run_string(first, "import kafkalite")
interpreters.run_string(second, sys.argv[1])
exec(sys.argv[1])
interpreters.run_string(first, sys.argv[1])
os._exit(0)  # These modules cannot end an interpreter that has a daemon thread.
"""


def test_only_the_first_interpreter_works(tmp_path: Path) -> None:
    with procs.python(HOST, APPLICATION, cwd=tmp_path) as host:
        second, main, first = host.succeed()

    assert first == "0"
    assert second.startswith("UnsupportedError")
    assert "WSGIApplicationGroup %{GLOBAL}" in second
    assert main == second
