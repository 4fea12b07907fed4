"""A network of three hosts, each in its own namespace, and what can go wrong with it.

    10.0.0.1 a ──┐
    10.0.0.2 b ──┼── bridge, 10.0.0.254: the clients
    10.0.0.3 c ──┘

The bridge drops packets, as a switch would, so a sender gets no error. It is in the private namespaces that
`run_isolated` creates, and everything disappears with them.

A host's link is a veth pair. A link with a delay is a pair of TAP devices instead, which `delay_line` connects.
"""

import fcntl
import json
import os
import struct
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

from tests.soak.network.replication import delay_line

NAMES = "abc"
CLIENTS = "clients"
ADDRESSES = {"a": "10.0.0.1", "b": "10.0.0.2", "c": "10.0.0.3", CLIENTS: "10.0.0.254"}
REPLICATION_PORT = 9093
NEEDS = ("root", "unshare", "nsenter", "mount", "ip", "tc", "nft", "etcd", "openssl")

# These are from Linux's if_tun.h.
TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000

TIME_CONNECTIONS = """
import socket, sys, time
for _ in range(5):
    with socket.socket() as client:
        start = time.monotonic()
        client.connect_ex((sys.argv[1], 1))
        print(time.monotonic() - start)
"""
"""A program that prints how many seconds a host takes to refuse a connection, which is one round trip."""


def run_isolated(module: str, directory: Path, *arguments: object) -> None:
    """Run a module of this package in `directory`, with its own network, mounts and processes. It must succeed."""
    namespaces = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    command = [*namespaces, sys.executable, "-u", "-m", f"{__package__}.{module}", *map(str, arguments)]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[4])}
    status = subprocess.run(command, stdout=sys.stderr, cwd=directory, env=environment, check=False).returncode
    assert status == 0, f"see the report above, and the logs in {directory}"


def inside(name: str) -> list[str]:
    """The prefix of a command that runs on a host."""
    return ["nsenter", f"--net=/run/netns/{name}"]


def _run(command: str, host: str = "") -> str:
    return subprocess.check_output([*(inside(host) if host else ()), *command.split()], text=True)


def create(round_trip_ms: int = 0) -> None:
    """Create the network. `round_trip_ms` applies between two hosts, and half of it between a client and a host."""
    assert os.getpid() == 1, "this needs the namespaces of `run_isolated`"
    _run("mount -t tmpfs tmpfs /run")
    _run("ip link set lo up")
    _run("ip link add bridge0 up type bridge")
    _run(f"ip address add {ADDRESSES[CLIENTS]}/24 dev bridge0")

    for name in NAMES:
        _run(f"ip netns add {name}")
    if round_trip_ms:
        _add_delayed_links(round_trip_ms)
    else:
        for name in NAMES:
            _run(f"ip link add to-{name} up master bridge0 type veth peer name eth0 netns {name}")
    for name in NAMES:
        _run(f"ip address add {ADDRESSES[name]}/24 dev eth0", name)
        _run("ip link set eth0 up", name)
        _run("ip link set lo up", name)

    _run("nft add table bridge faults")
    for chain in ("blocked", "lossy"):
        _run(f"nft add chain bridge faults {chain}")
    for hook in ("input", "forward", "output"):
        _run(f"nft add chain bridge faults {hook} {{ type filter hook {hook} priority 0; jump blocked; jump lossy; }}")


def _add_delayed_links(round_trip_ms: int) -> None:
    descriptors = []
    for name in NAMES:
        descriptors += [_create_tap(f"to-{name}"), _create_tap(f"from-{name}")]
        _run(f"ip link set to-{name} up master bridge0")
        _run(f"ip link set from-{name} netns {name} name eth0")

    # A round trip between two hosts crosses each of their two links twice.
    delay_s = round_trip_ms / 4 / 1000
    command = [sys.executable, delay_line.__file__, str(delay_s), *map(str, descriptors)]
    subprocess.Popen(command, pass_fds=descriptors)  # It ends with the namespaces.


def _create_tap(device: str) -> int:
    """Create a TAP device, and return the file descriptor that reads and writes its frames."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", device.encode(), IFF_TAP | IFF_NO_PI))
    return descriptor


def measure_round_trip_ms(source: str, target: str) -> float:
    """Return the shortest of several round trips between two hosts."""
    command = [*inside(source), sys.executable, "-c", TIME_CONNECTIONS, ADDRESSES[target]]
    durations_s = subprocess.check_output(command, text=True).split()
    return 1000 * min(map(float, durations_s))


def block(links: Iterable[tuple[str, str]], port: int | None = None) -> None:
    """Drop the packets from the first of each pair to the second: all of them, or those to one port."""
    only = "" if port is None else f"tcp dport {port}"
    rules = (f"ip saddr {ADDRESSES[source]} ip daddr {ADDRESSES[target]} {only} drop" for source, target in links)
    _run("nft " + "; ".join(f"add rule bridge faults blocked {rule}" for rule in rules))


def both_ways(name: str, others: Iterable[str]) -> list[tuple[str, str]]:
    return [link for other in others if other != name for link in ((name, other), (other, name))]


def unblock() -> None:
    _run("nft flush chain bridge faults blocked")


def reset_connections(sender: str, receiver: str) -> None:
    """Reset the replication connections that are in use. The receiver's kernel then resets the sender's end."""
    rule = f"ip saddr {ADDRESSES[receiver]} tcp sport {REPLICATION_PORT} reject with tcp reset"
    _run(f"nft table ip resets {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}", sender)
    time.sleep(0.5)
    _run("nft delete table ip resets", sender)


def set_loss(percent: int) -> None:
    """Drop random packets. Without segmentation offload, a packet is one frame, and not up to 64 KiB."""
    _run("nft flush chain bridge faults lossy")
    for device, host in [("bridge0", ""), *(("eth0", name) for name in NAMES)]:
        _run(f"ip link set {device} gso_max_segs {1 if percent else 65535}", host)
    if percent:
        _run(f"nft add rule bridge faults lossy meta protocol ip numgen random mod 100 < {percent} drop")


def set_rate(megabits: int | None, names: Iterable[str] = NAMES) -> None:
    """Limit each direction of these hosts' links. A host's clients, its peers and its etcd share that rate."""
    queue = "pfifo" if megabits is None else f"tbf rate {megabits}mbit burst {max(32, megabits)}k latency 100ms"
    for name in names:
        for device, host in ((f"to-{name}", ""), ("eth0", name)):
            _run(f"tc qdisc replace dev {device} root {queue}", host)


def received_bytes(name: str) -> int:
    """Everything that has reached a host, including headers, retransmissions and etcd's traffic."""
    return int(json.loads(_run("ip -json -stats link show eth0", name))[0]["stats64"]["rx"]["bytes"])
