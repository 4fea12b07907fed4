"""Runs a local `etcd` on each host, unless `--etcd` is passed.

It listens only on the host's own address, and requires TLS client certificates unless that is loopback. Its warnings
and errors go to `etcd.log` in its directory.
"""

import contextlib
import json
import os
import shutil
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Mapping, Sequence
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from kafkalite.errors import ConfigError, KafkaliteError
from kafkalite.network.replication.etcd import Etcd, EtcdUnavailableError, VersionedValue
from kafkalite.network.replication.member import ClusterMember
from kafkalite.network.replication.record import RECORD, LeadershipRecord
from kafkalite.network.replication.secret import Secret, refuse_other_certificate
from kafkalite.runtime.log import ERROR, Outage
from kafkalite.system import disk

SHUTDOWN_SECONDS: Final = 5.0
RETRY_SECONDS: Final = 0.5
MAX_LOG_BYTES: Final = 4 << 20
"""A larger log is moved to `etcd.log.1`."""
LOG_TAIL_BYTES: Final = 1 << 13
SKIP_ADDRESS_CHECK: Final = "peer-skip-client-san-verification"


class EtcdProcess:
    """An etcd with its data in `directory`. One left running by a killed process is used until it exits."""

    def __init__(
        self, directory: Path, name: str, members: Mapping[str, ClusterMember], is_new: Callable[[ClusterMember], bool]
    ) -> None:
        """Start etcd. `is_new` checks whether `has_data` is false on another host too."""
        self._ending = threading.Event()
        self._process: subprocess.Popen[bytes] | None = None
        self._directory = directory
        me = members[name]
        self._me = me
        self._members = members
        self._is_new = is_new
        self._thread = threading.Thread(target=self._supervise, name="kafkalite-etcd", daemon=True)
        self.log_path = directory / "etcd.log"
        self.ports = f"{me.port + 2} and {me.port + 3}"
        self._failure = ""
        """Why etcd last exited unexpectedly."""
        self._outage = Outage("running etcd")

        listening = me.resolved()  # etcd accepts no names here
        _check_is_protected(listening, members)
        program = shutil.which("etcd")
        if program is None:
            raise ConfigError(
                "`etcd`, which the hosts use to elect a leader, is not installed: install it (Debian, Ubuntu: apt "
                "install etcd-server; macOS: brew install etcd), or use a running one with --etcd URL"
            )

        self._founding = directory / "founding"
        """A file that exists from etcd's first start until it has answered. Until then, it has agreed on nothing."""
        self._is_foreign = _is_listening(me)
        """Whether a process that this one has not started has etcd's port."""

        disk.make_directory(directory)
        self._refuse_links()
        tls = [] if me.secret is None else _tls(program, me.secret, directory / "certificate.pem")
        self._command = [
            program,
            "--name", name,
            "--data-dir", str(directory / "data"),
            "--pre-vote",
            "--logger", "zap",
            "--log-level", "warn",
            "--log-outputs", "stderr",
            "--listen-client-urls", listening.etcd_client,
            "--advertise-client-urls", me.etcd_client,
            "--listen-peer-urls", listening.etcd_peer,
            "--initial-advertise-peer-urls", me.etcd_peer,
            "--auto-compaction-retention", "1h",
            *tls,
        ]  # fmt: skip
        self._thread.start()

    def _refuse_links(self) -> None:
        """Raise `StoreLocationError` if etcd or this class would write to another file through a link."""
        disk.refuse_links(*self._directory.rglob("*"))
        for name in ("etcd.log", "etcd.log.1", "certificate.pem", self._founding.name):
            with contextlib.suppress(FileNotFoundError):
                disk.close(disk.open_file(self._directory / name, write=True))  # refuses a hard link

    @property
    def has_data(self) -> bool:
        """Whether this host may have been part of a working etcd cluster."""
        return (self._finds_data() or self._is_foreign) and not disk.exists(self._founding)

    def record_answer(self) -> None:
        """Record that a majority of etcd has answered. Call this before relying on the answer."""
        if disk.exists(self._founding):
            disk.unlink(self._founding)
            disk.flush_directory(self._directory)

    def _finds_data(self) -> bool:
        """Return whether etcd has data. The directory alone proves nothing: it may be an empty mount point."""
        return disk.exists(self._directory / "data" / "member" / "wal")

    def _supervise(self) -> None:
        """Start etcd, and restart it whenever it exits unexpectedly."""
        # An etcd that a killed process has left running is used until it exits.
        while _is_listening(self._me) and not self._ending.wait(SHUTDOWN_SECONDS):
            pass
        self._is_foreign = False

        while (state := self._state()) is not None:
            try:
                self._refuse_links()
                exit_status = self._run(state)
                failure = f"etcd exited with status {exit_status}: {self.last_message()}"
            except (KafkaliteError, OSError) as error:
                failure = f"etcd could not be started: {error}"
            self._failure = failure
            if not self._ending.wait(RETRY_SECONDS):
                self._outage.fail(f"{failure}. Its log is {self.log_path}", ERROR)

    def _run(self, state: str) -> int:
        """Run etcd until it exits, and return its exit status."""
        peers = ",".join(f"{member.name}={member.etcd_peer}" for member in self._members.values())
        command = [*self._command, "--initial-cluster", peers, "--initial-cluster-state", state]
        # etcd would reach its peers through HTTPS_PROXY, but the hosts connect to each other directly.
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        with self.log_path.open("ab") as output:
            self._process = subprocess.Popen(  # noqa: S603  (its arguments are the user's own)
                command, stdout=output, stderr=output, env=environment, start_new_session=True
            )
            if self._ending.is_set():  # `close` may have run before there was a process to stop.
                self._process.kill()
            while True:
                with contextlib.suppress(KafkaliteError, OSError):  # a full disk must not start a second etcd
                    if disk.file_size(output.fileno()) > MAX_LOG_BYTES:
                        self._refuse_links()
                        shutil.copyfile(self.log_path, self.log_path.with_suffix(".log.1"))
                        output.truncate(0)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    return self._process.wait(SHUTDOWN_SECONDS)
                self._failure = ""
                self._outage.end()

    def problem(self) -> str:
        """Return why this host's etcd is not running; empty if it is."""
        if self._is_foreign and not self._finds_data():
            return f"another process uses port {self._me.port + 2}, such as the etcd of a deleted store: stop it"
        if self._failure or _is_listening(self._me):
            return self._failure
        return "its etcd is not running"

    def last_message(self) -> str:
        """Return the last entry of etcd's log, without its time; empty if there is none."""
        try:
            with self.log_path.open("rb") as file:
                file.seek(max(0, disk.file_size(file.fileno()) - LOG_TAIL_BYTES))
                lines = file.read().decode(errors="replace").splitlines()
        except OSError:
            return ""
        for line in reversed(lines):
            with contextlib.suppress(ValueError, LookupError, TypeError):
                entry = json.loads(line)
                return f"{entry['msg']}: {entry['error']}" if "error" in entry else str(entry["msg"])
        return lines[-1] if lines else ""

    def _state(self) -> str | None:
        """Return etcd's initial cluster state: new, or existing if this host lost its disk. None if the host stops.

        The etcd cluster is new if no host has data. A member without data must not start while another member may have
        some: together with a member that missed the latest changes, it would form a majority that does not know them.
        """
        while not self._ending.is_set():
            if self._finds_data():
                return "new"  # ignored when there is data

            others = [member for member in self._members.values() if member.name != self._me.name]
            state = None
            with contextlib.closing(own_etcd(others)) as etcd, contextlib.suppress(EtcdUnavailableError):
                state = self._join(etcd)
            if state is not None:
                return state

            if all(map(self._is_new, others)):
                with contextlib.suppress(OSError):  # on a full disk, etcd reports the error
                    self._founding.touch()
                return "new"
            self._outage.fail(
                f"host {self._me.name} has no etcd data, and is waiting for all hosts, or for a majority of an "
                "existing etcd cluster"
            )
            self._ending.wait(RETRY_SECONDS)
        return None

    def _join(self, etcd: Etcd) -> str | None:
        """Join the other hosts' etcd, and return the initial state; None if it has no place for this host.

        An existing cluster readmits a member only under a new id, and only after its members have been connected for a
        few seconds. A member that has never run has a name but no client address.
        """
        me = self._me
        members = etcd.call("cluster/member/list", {})["members"]
        known = next((member for member in members if me.etcd_peer in member["peerURLs"]), None)
        if known is not None and known.get("name") and not known.get("clientURLs"):
            return "new"

        if value := etcd.get(RECORD)[0].value:
            self._members = LeadershipRecord.from_value(value).with_current_addresses(self._members)
        if self._members[me.name] != me or (known is None and len(members) >= len(self._members)):
            self._failure = f"etcd has host {me.name} at another address: run `kafkalite cluster replace`"
            return None

        if known is not None and known.get("clientURLs"):
            etcd.call("cluster/member/remove", {"ID": known["ID"]})
        if known is None or known.get("clientURLs"):
            etcd.call("cluster/member/add", {"peerURLs": [me.etcd_peer]})
        self._failure = ""
        return "existing"

    def close(self) -> None:
        """Stop etcd."""
        self._ending.set()
        if self._process is not None:
            self._process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(SHUTDOWN_SECONDS)
            self._process.kill()
        else:
            self._stop_orphan()
        self._thread.join()

    def _stop_orphan(self) -> None:
        """Stop the etcd that a killed process left running on this directory."""
        for pid, command in disk.processes_with(self._directory / "data" / "member" / "snap" / "db"):
            if f"--advertise-client-urls {self._me.etcd_client} " in command:
                with contextlib.suppress(OSError):
                    os.kill(pid, signal.SIGTERM)


class _OwnEtcd(Etcd):
    """A client for the hosts' own etcd, which follows a host that is replaced to its new address."""

    def __init__(self, members: Sequence[ClusterMember]) -> None:
        secret = members[0].secret
        super().__init__([member.etcd_client for member in members], None if secret is None else secret.connecting)
        self._members = {member.name: member for member in members}

    def get(self, *names: str) -> list[VersionedValue]:
        values = super().get(*names)
        if RECORD in names and (value := values[names.index(RECORD)].value):
            current = LeadershipRecord.from_value(value).with_current_addresses(self._members)
            self.move([member.etcd_client for member in current.values()])
        return values


def own_etcd(members: Sequence[ClusterMember]) -> Etcd:
    """Return a client for the etcd that these hosts run. It learns their new addresses when it reads the record."""
    return _OwnEtcd(members)


def _check_is_protected(listening: ClusterMember, members: Mapping[str, ClusterMember]) -> None:
    """Raise `ConfigError` if etcd would be open to the network, or its members could not verify each other."""
    secret = listening.secret
    if secret is None and not ip_address(listening.host).is_loopback:
        raise ConfigError(
            f"etcd would listen on {listening.host} without authentication, which not even --insecure allows: create "
            "a secret with `kafkalite cluster secret` and start all hosts with --secret FILE, or use --etcd URL"
        )

    unnamed = sorted({member.host for member in members.values() if secret and not secret.is_valid_for(member.host)})
    if secret and unnamed:
        raise ConfigError(
            f"{secret.path} was not created for {', '.join(unnamed)}: run `kafkalite cluster secret` with the same "
            "--peers as the hosts, and copy the new file to all of them. With --from, they can switch one at a time"
        )


def _tls(program: str, secret: Secret, certificate: Path) -> list[str]:
    """Return the options that restrict etcd to holders of the secret. etcd needs the certificate in its own file.

    The key proves who connects, so the source address is not checked: NAT or a second interface changes it. That option
    has the prefix `experimental` before etcd 3.6.
    """
    usage = subprocess.run([program, "--help"], capture_output=True, text=True, check=False)  # noqa: S603  (as above)
    prefix = "--" if f"--{SKIP_ADDRESS_CHECK}" in usage.stdout + usage.stderr else "--experimental-"

    refuse_other_certificate(certificate)
    certificate.write_text(secret.certificate, encoding="ascii")
    files = ("cert-file", secret.path), ("key-file", secret.path), ("trusted-ca-file", certificate)
    options = [f"--{kind}{name}={path}" for kind in ("", "peer-") for name, path in files]
    return [*options, "--client-cert-auth", "--peer-client-cert-auth", prefix + SKIP_ADDRESS_CHECK]


def _is_listening(me: ClusterMember) -> bool:
    try:
        socket.create_connection((me.host, me.port + 2), timeout=1).close()
    except OSError:
        return False
    return True
