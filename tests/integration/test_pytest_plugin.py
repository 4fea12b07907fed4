"""Integration tests that extend `tests/unit/test_pytest_plugin.py`."""

import pytest

from tests.unit.pytest_plugin_kit import outcomes

pytest_plugins = ["pytester"]


def test_another_process_opens_it_by_its_path(pytester: pytest.Pytester) -> None:
    pytester.makepyfile(
        writer="""
        import sys, kafkalite
        with kafkalite.connect(sys.argv[1], create=False) as store:
            store.topic("orders", create=False).append(b"theirs")
        """
    )
    code = """
        import subprocess, sys

        def test_it(kafkalite_store):
            orders = kafkalite_store.topic("orders")
            subprocess.run([sys.executable, "writer.py", str(kafkalite_store.path)], check=True)
            assert [record.value for record in orders.read()] == [b"theirs"]
    """
    assert outcomes(pytester, code)[0] == {"passed": 1}
