"""A script that declares tasks, and runs its own pool."""

import subprocess
import sys
from pathlib import Path

SCRIPT = """
import sys
sys.modules["__mp_main__"] = sys.modules["__main__"]  # the effect of `import billiard`

from kafkalite.tasks import Tasks
app = Tasks("shop.klite")

@app.task
def ship():
    pass

if __name__ == "__main__":
    result = ship.enqueue()
    app.run(burst=True)
    print(result.state.name, result.status)
    app.close()
"""


def test_the_name_of_a_task_does_not_depend_on_what_its_script_imports(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(SCRIPT)

    output = subprocess.check_output([sys.executable, "shop.py"], cwd=tmp_path, text=True, timeout=120)

    assert output == "shop.ship SUCCESSFUL\n"
