"""`kafkalite produce` with the Parquet files of pandas. Expected values are the frames themselves."""

from pathlib import Path

import pytest

import kafkalite
from tests.unit.cli.conftest import Run

pd = pytest.importorskip("pandas")


@pytest.mark.parametrize("ids", [range(1, 4), [1, 5, 3]], ids=str)
def test_a_named_index_is_a_column(run: Run, path: Path, tmp_path: Path, ids: range | list[int]) -> None:
    frame = pd.DataFrame({"item": ["tea", "cake", "jam"]}, index=pd.Index(ids, name="id"))
    frame.to_parquet(tmp_path / "items.parquet", row_group_size=2)

    result = run("produce", path, "items", tmp_path / "items.parquet", "--create", "--key-column", "id")

    assert result.exit_code == 0
    with kafkalite.connect(path) as store:
        records = list(store.topic("items", key=str, value=dict).read())
    assert [record.value for record in records] == frame.reset_index().to_dict("records")
    assert [record.key for record in records] == list(map(str, ids))
