"""Integration tests that extend `tests/unit/cli/commands/test_top.py`."""

from pathlib import Path

from tests.integration.cli.kit import in_terminal


def test_a_terminal_is_redrawn_until_ctrl_c(orders: Path) -> None:
    status, shown = in_terminal(
        "top", orders, "-i", 0.1, type_in=b"\x03", when=lambda seen: seen.count(b"PARTITIONS") > 1
    )
    assert status == 130
    assert shown.startswith(b"\x1b[?1049h")  # a screen of its own
    assert b"\x1b[?1049l" in shown
    assert b"Traceback" not in shown
