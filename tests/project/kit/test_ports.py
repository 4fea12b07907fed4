"""A reserved port has one owner."""

import socket
from contextlib import closing

import pytest

from tests.kit import ports
from tests.kit.forks import ChildFailedError, Forked


def reserve_many() -> list[int]:
    firsts = [ports.reserve_host_ports() for _ in range(30)]
    return [first + number for first in firsts for number in range(4)]


@pytest.mark.needs("fork")
def test_no_port_is_returned_twice_although_nothing_listens(monkeypatch: pytest.MonkeyPatch) -> None:
    reserved = reserve_many()
    with closing(Forked(reserve_many)) as child:
        reserved += child.result()
    assert len(set(reserved)) == 240
    assert max(reserved) < 32768

    own_block = reserved[0] - reserved[0] % ports.BLOCKS.step
    monkeypatch.setattr(ports, "BLOCKS", range(own_block, own_block + 1, ports.BLOCKS.step))
    with closing(Forked(ports.reserve_port)) as child, pytest.raises(ChildFailedError, match="are in use"):
        child.result()


def test_the_port_of_another_program_is_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    first = ports.reserve_port(2)
    monkeypatch.setattr(ports, "_unused", dict.fromkeys(ports._unused, range(first, first + 2)))
    with socket.create_server(("127.0.0.1", first)):
        assert ports.reserve_port() == first + 1
