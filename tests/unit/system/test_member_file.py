"""Member files: each member's liveness and positions, as other processes see them."""

import errno
from collections.abc import Iterator
from pathlib import Path

import pytest

from kafkalite.errors import StoreFullError, StorePermissionError
from kafkalite.system import clock
from kafkalite.system.member_file import (
    DEADLINE,
    HEARTBEAT,
    IN_FLIGHT,
    PASSIVE,
    TIMEOUT,
    MemberFiles,
    file_name,
    new_name,
)
from tests.kit.faults import Injector, failing
from tests.unit.system.kit import Process


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[tuple[Process, Process]]:
    owner = Process(tmp_path)
    other = Process(tmp_path)
    yield owner, other
    owner.die()
    other.die()


def test_member_is_alive_while_it_holds_its_lock(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    file = owner.files.create(new_name(), 1000)
    assert owner.files.is_alive(file.name)
    assert other.files.is_alive(f"any-client-{file.name}")
    assert other.files.dead() == set()
    owner.die()
    assert not other.files.is_alive(file.name)
    assert other.files.dead() == {file.name}


def test_absent_or_removed_member_is_not_dead_and_sends_no_heartbeat(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    file = owner.files.create(new_name(), 1000)
    beside = owner.files.create(new_name(), 1000)
    seen = other.files.find(file.name)
    assert seen is not None
    seen.words[HEARTBEAT] = 0
    beside.words[HEARTBEAT] = 1
    before = clock.awake_ms()
    owner.files.beat()
    assert file.words[HEARTBEAT] == 0
    assert before <= beside.words[HEARTBEAT] <= clock.awake_ms()
    owner.die()
    assert other.files.dead() == {beside.name}


def test_ended_member_leaves_no_file_or_lock(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    file = owner.files.create(new_name(), 1000)
    beside = owner.files.create(new_name(), 1000)
    owner.files.end(file)
    owner.files.end(file)
    assert other.files.names() == {beside.name}
    assert other.files.find(file.name) is None
    assert not owner.files.is_alive(file.name)
    assert not other.files.is_alive(file.name)
    assert other.files.is_alive(beside.name)
    file.move(1, 2)  # it wakes up late: nobody reads that


def test_full_disk_leaves_no_member_file_or_lock(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    name = new_name()
    with Injector(failing(errno.ENOSPC, lasting=False), 2) as fault, pytest.raises(StoreFullError):
        owner.files.create(name, 1000)
    assert fault.struck == "zeros"
    assert other.files.names() == set()
    assert not other.files.is_alive(name)


def test_positions_are_seen_by_others(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    file = owner.files.create(new_name(), 1234, is_passive=True)
    seen = other.files.find(f"any-client-{file.name}")
    assert seen is not None
    assert seen.words[: IN_FLIGHT + 1].tolist() == [file.words[HEARTBEAT], 1234, 0, 1, 0]
    assert seen.confirmed() == {}
    file.keep({17: 5, 18: 2**62})
    file.begin(18, 2**62 + 1)
    assert seen.words[IN_FLIGHT] == 18
    assert seen.confirmed() == {17: 5, 18: 2**62 + 1}
    file.words[file.in_flight_index] = 7
    file.end()
    file.move(17, 6)
    assert seen.words[IN_FLIGHT] == 0
    assert seen.confirmed() == {17: 6, 18: 7}
    file.keep({17: 3, 20: 1})  # 18 is another's, and keeps its cell
    file.advance({17: 9, 20: 0})
    assert seen.confirmed() == {17: 9, 18: 7, 20: 1}


def test_member_without_cells_reports_progress(processes: tuple[Process, Process]) -> None:
    file = processes[0].files.create(new_name(), 1000)
    seen = [file.progress()]
    for offset in (5, 6):
        file.begin(17, offset)
        seen.append(file.progress())
    assert len(set(seen)) == 3
    assert file.confirmed() == {}


def test_file_grows_during_delivery_and_while_others_read_it(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    file = owner.files.create(new_name(), 1000)
    file.keep({1: 10})
    file.begin(1, 10)
    before = file.words
    seen = other.files.find(file.name)
    many = {log_id: log_id + 9 for log_id in range(1, 5000)}
    file.keep(many)
    before[file.in_flight_index] = 12  # a run that began earlier
    assert file.confirmed() == many | {1: 12}
    assert seen is not None
    assert seen.confirmed()[1] == 12
    again = other.files.find(file.name)
    assert again is not None
    assert again.confirmed() == many | {1: 12}


def test_missing_file_of_a_static_member_is_recreated(processes: tuple[Process, Process]) -> None:
    owner, other = processes
    name = "0123456789abcde"
    file = owner.files.find_or_create(f"c-{name}", 2**62)
    assert file is not None
    file.words[DEADLINE] = 5
    again = other.files.find_or_create(f"c-{name}", 7)
    assert again is not None
    assert again.words[DEADLINE] == 5
    assert again.words[PASSIVE] == 0
    assert 2**31 < again.words[TIMEOUT] < 2**62
    assert other.files.dead() == set()


@pytest.mark.parametrize(
    "member_id", ["", "consumer-1", "a-b-c", "0123456789ABCDE", "x-" + "f" * 16, "x-../../page/abc"]
)
def test_kafka_client_member_id_maps_to_a_file_name(processes: tuple[Process, Process], member_id: str) -> None:
    owner, other = processes
    name = file_name(member_id)
    assert not name.strip("0123456789abcdef")
    assert len(name) == 15
    assert file_name(f"{member_id}.") != name
    assert other.files.find(member_id) is None
    owner.files.create(name, 7)
    assert other.files.is_alive(member_id)
    file = other.files.find(member_id)
    assert file is not None
    assert file.words[TIMEOUT] == 7


def test_read_only_user_cannot_be_a_member(processes: tuple[Process, Process]) -> None:
    files = MemberFiles(processes[0].fd, None)
    assert files.names() == set()
    assert files.find("0123456789abcde") is None
    with pytest.raises(StorePermissionError):
        files.create(new_name(), 1000)
