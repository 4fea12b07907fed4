"""Shell completion: the scripts that shells load, and the completions that the program returns."""

from kafkalite.cli.options import complete_topic
from tests.unit.cli.conftest import Run


def test_unknown_shell_is_a_usage_error(run: Run) -> None:
    assert run("completion", "tcsh").exit_code == 2


def test_topic_completion_without_a_store_named() -> None:
    class Context:
        params: dict[str, object] = {}  # noqa: RUF012

    assert complete_topic(Context(), None, "") == []  # type: ignore[arg-type]
