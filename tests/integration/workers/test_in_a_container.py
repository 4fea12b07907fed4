"""A container's surroundings: nothing is writable except the volume, /dev/shm is missing, and the program is PID 1."""

import signal
import sys
from pathlib import Path

import pytest

import kafkalite
from tests.kit import containers, procs

pytestmark = pytest.mark.needs(*containers.NEEDS)

APP = "tests.integration.workers.contained_app"
VOLUME = "/mnt/container"
READ_ONLY = f"""
set -e
touch .null && mount --bind /dev/null .null
mount -t tmpfs tmpfs /dev && touch /dev/null && mount --bind .null /dev/null
for target in $(cut -d' ' -f5 /proc/self/mountinfo | grep -v ^{VOLUME}); do
    mount -o remount,bind,ro "$target" 2>/dev/null || true
done
for directory in / /tmp /var/tmp /dev /dev/shm "$HOME"; do test ! -w "$directory"; done
"""
"""Makes every mount except the volume read-only, and leaves only the null device in /dev."""


def read_only_container(code: str, path: Path) -> containers.Container:
    """Run code that finds the store's path in `STORE`. Its working directory is read-only too."""
    preamble = "import os, kafkalite; os.chdir('/'); STORE = os.environ['STORE']\n"
    variables = {"STORE": f"{VOLUME}/{path.name}", "VOLUME": VOLUME, "PYTHON": sys.executable}
    return containers.python(preamble + code, volume=path.parent, setup=READ_ONLY, env=variables)


def scratch_directories(directory: Path) -> list[Path]:
    return list(directory.rglob("kafkalite-scratch-*"))


def test_tasks_and_check_need_only_the_volume(path: Path) -> None:
    code = f"from {APP} import app, run_tasks; run_tasks(); print(app.store.check().ok)"

    with read_only_container(code, path) as container:
        assert container.succeed() == ["3", "True"]

    assert scratch_directories(path.parent) == []


COMMANDS = """
kafkalite() { "$PYTHON" -m kafkalite "$@"; }
echo '{"item": "tea"}' | kafkalite produce $STORE orders --create
kafkalite work $STORE builtins:repr --group billing --topic orders --burst
kafkalite work $STORE builtins:repr --group jobs --topic orders --burst --share
kafkalite info $STORE
kafkalite check $STORE
kafkalite repair $STORE
kafkalite compact $STORE --purge
kafkalite vacuum $STORE
kafkalite topic repartition $STORE orders --partitions 2
kafkalite backup $STORE $VOLUME/copy.klite --check
kafkalite backup $STORE file://$VOLUME/bucket
kafkalite restore file://$VOLUME/bucket $VOLUME/restored.klite
kafkalite sql $STORE 'SELECT * FROM orders ORDER BY item' --output $VOLUME/orders.parquet
kafkalite mirror $STORE $VOLUME/mirror.klite --once
kafkalite bench append $STORE --num-records 10
"""


@pytest.mark.full
def test_the_commands_need_only_the_volume(path: Path) -> None:
    with read_only_container(f"os.execlp('sh', 'sh', '-exc', {COMMANDS!r})", path) as container:
        container.succeed(timeout=300)

    assert scratch_directories(path.parent) == []


def test_protobuf_needs_no_temporary_directory(tmp_path: Path) -> None:
    code = (
        "from kafkalite.formats.protobuf.compiler import compile_text\n"
        "print(compile_text('message Order {}', []).message_type[0].name)"
    )

    with read_only_container(code, tmp_path / "unused") as container:
        assert container.succeed() == ["Order"]


def test_a_store_in_memory_says_what_it_needs(tmp_path: Path) -> None:
    with read_only_container("kafkalite.connect(':memory:')", tmp_path / "unused") as container:
        assert container.wait() == 1
        assert "set TMPDIR" in container.complaints[-1]


PAUSED_CHECK = "kafkalite.connect(STORE).check(progress=lambda *_: (print('checking'), input()))"


def test_killed_checks_leave_one_directory_which_a_purge_removes(path: Path) -> None:
    with kafkalite.connect(path) as store:
        store.topic("orders").append(b"tea")

    for _ in range(3):
        with read_only_container(PAUSED_CHECK, path) as container:
            container.wait_for("checking")
        assert len(scratch_directories(path.parent)) == 1

    with kafkalite.connect(path) as store:
        store.compact(purge=True)
    assert scratch_directories(path.parent) == []


def test_a_check_removes_the_temporary_files_of_another_only_after_its_death(
    path: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    temporary = tmp_path / "temporary"
    temporary.mkdir()
    monkeypatch.setattr("tempfile.tempdir", str(temporary))
    code = f"import kafkalite; STORE = {str(path)!r}; {PAUSED_CHECK}"

    with kafkalite.connect(path) as store:
        store.topic("orders").append(b"tea")
        with procs.python(code, env={"TMPDIR": str(temporary)}) as other:
            other.wait_for("checking")
            store.check()
            assert len(scratch_directories(temporary)) == 1

        store.check()
        assert scratch_directories(temporary) == []


DJANGO_SITE = {
    "site_settings.py": """
import os
STORE = os.path.abspath("shop.klite")
SECRET_KEY = "test"
INSTALLED_APPS = ["kafkalite.contrib.django"]
OPTIONS = {"STORE": STORE, "TASK_MODULES": ["site_tasks"]}
TASKS = {"default": {"BACKEND": "kafkalite.contrib.django.KafkaliteBackend", "OPTIONS": OPTIONS}}
""",
    "site_tasks.py": f"""
from kafkalite.contrib.django.compat import tasks
from {APP} import leave_orphans

@tasks.task()
def job():
    leave_orphans()
""",
}
POOLS = {
    "work": (
        "import kafkalite; kafkalite.connect('shop.klite').topic('orders').append(b'tea')",
        f"kafkalite work shop.klite {APP}:leave_orphans --group billing --topic orders",
    ),
    "tasks": (f"from {APP} import orphan_task; orphan_task.enqueue()", f"kafkalite tasks run {APP}:app"),
    "reload": (f"from {APP} import orphan_task; orphan_task.enqueue()", f"kafkalite tasks run {APP}:app --reload"),
    "django": ("import django; django.setup(); import site_tasks; site_tasks.job.enqueue()", "django kafkalite_worker"),
}
"""The code that enqueues a job, and the command that runs it."""


@pytest.mark.parametrize(
    ("pool", "proc"),
    [("work", "none"), ("tasks", "own"), ("django", "own"), pytest.param("reload", "own", marks=pytest.mark.full)],
)
def test_a_pool_as_pid_1_reaps_orphans_and_obeys_sigterm(tmp_path: Path, pool: str, proc: str) -> None:
    enqueue, command = POOLS[pool]
    variables = {"DJANGO_SETTINGS_MODULE": "site_settings"}
    for name, source in DJANGO_SITE.items():
        (tmp_path / name).write_text(source)
    with containers.python(enqueue, volume=tmp_path, env=variables) as site:
        site.succeed()

    with containers.Container(["-m", *command.split()], volume=tmp_path, proc=proc, env=variables) as container:
        container.wait_for("reaped")
        container.signal(signal.SIGTERM)
        container.succeed()


@pytest.mark.parametrize("proc", ["own", "host"])
def test_a_pool_as_pid_1_leaves_the_applications_exit_statuses(tmp_path: Path, proc: str) -> None:
    with containers.function(f"{APP}:run_beside_own_children", volume=tmp_path, proc=proc) as container:
        assert container.succeed() == ["reaped", "3", "4", "5"]


def test_a_command_as_pid_1_obeys_sigterm_while_it_imports_the_application(tmp_path: Path) -> None:
    (tmp_path / "slow.py").write_text("import time\nprint('importing')\nwhile True: time.sleep(0.01)")

    with containers.Container(["-m", "kafkalite", "tasks", "run", "slow:app"], volume=tmp_path) as container:
        container.wait_for("importing")
        container.signal(signal.SIGTERM)

        assert container.wait() == 128 + signal.SIGTERM
