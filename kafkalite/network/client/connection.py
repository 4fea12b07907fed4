"""A blocking connection to a cluster's leader, for the requests that confluent-kafka cannot send.

One broker of a kafkalite cluster leads all partitions, and Metadata names it as the controller, so nothing is routed.
A `BrokerLink` is one socket with one request in flight. A `ClusterConnection` keeps idle links, so that threads do not
wait for each other. It holds no lock, and a forked child opens its own links.

A healthy broker may take long to respond. So a link that receives nothing makes a *leader check*: it asks on another
link who leads. It gives up if that is another broker, or if nobody confirms its own for `SILENCE_TIMEOUT`. The check
runs in a thread, so that the link can receive in the meantime.

`calls.allowance()` limits every wait here.
"""

import contextlib
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import count
from struct import Struct as Layout
from typing import Any, Final, NamedTuple, TypeVar, cast

from kafkalite.backend import calls
from kafkalite.errors import (
    AuthenticationError,
    ClosedError,
    ConfigError,
    KafkaliteError,
    NotLeaderError,
    OutcomeUnknownError,
    UnsupportedError,
)
from kafkalite.formats.codec.fields import Struct
from kafkalite.formats.codec.message import decode, encode
from kafkalite.network.client import sasl
from kafkalite.network.protocol.api import Api
from kafkalite.network.protocol.apis.admin import ADMIN
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest, versions_by_key
from kafkalite.network.protocol.apis.commit import COMMIT, CommitRequest
from kafkalite.network.protocol.apis.find_coordinator import FIND_COORDINATOR, FindCoordinatorRequest
from kafkalite.network.protocol.apis.lookup import LOOKUP
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.offset_fetch import OFFSET_FETCH, OffsetFetchRequest
from kafkalite.network.protocol.apis.release import (
    RELEASE,
    UNNAMED_RELEASE,
    NeededVersion,
    ReleaseRequest,
    side_to_upgrade,
)
from kafkalite.network.protocol.apis.sasl_authenticate import SASL_AUTHENTICATE, SaslAuthenticateRequest
from kafkalite.network.protocol.apis.sasl_handshake import SASL_HANDSHAKE, SaslHandshakeRequest
from kafkalite.network.protocol.apis.share import SHARE
from kafkalite.network.protocol.extension import error_of
from kafkalite.network.protocol.request_header import RequestHeader
from kafkalite.runtime import interrupts
from kafkalite.runtime.log import Outage
from kafkalite.system import clock, descriptors, disk
from kafkalite.system.background import BackgroundThread
from kafkalite.system.backoff import Backoff
from kafkalite.system.clock import Deadline
from kafkalite.system.wakeup import is_readable
from kafkalite.version import __version__

T = TypeVar("T")
Address = tuple[str, int]

EXTENSIONS: Final = (COMMIT, LOOKUP, ADMIN, SHARE)
DEFAULT_TIMEOUT: Final = 60.0
"""Seconds that a call may take: Kafka's `default.api.timeout.ms`."""
MIN_TIMEOUT: Final = 1.0
"""Seconds that even a call with a timeout of 0 gets: it needs a round trip."""
SETUP_TIMEOUT: Final = 5.0
"""Seconds for connecting to one broker and authenticating, before the next one is tried."""
SILENCE_TIMEOUT: Final = 12.0
"""Seconds without a byte before a broker counts as failed. A quota may make it pause for 10."""
LEADER_CHECK_SECONDS: Final = 2.0
"""Seconds without a byte between the checks that a link's broker still leads."""
LEADER_CHECK_POLL_SECONDS: Final = 0.02
"""Seconds between a waiting link's checks for the outcome of its check."""
MIN_RATE: Final = 100_000
"""Bytes per second. A request or response gets more time for its size at this rate."""
BACKOFF: Final = Backoff(initial=0.01, factor=2, maximum=0.25, jitter=0)
MAX_IDLE_LINKS: Final = 16
MAX_RESPONSE_BYTES: Final = 1 << 30
RECEIVE_BYTES: Final = 1 << 20
SESSION_SHARE: Final = 0.75
"""A link is replaced after this share of its login's lifetime (KIP-368)."""
METADATA_VERSION: Final = 4
OFFSET_FETCH_VERSION: Final = 5
FIND_COORDINATOR_VERSION: Final = 2
GROUP_KEY: Final = 0
TRANSACTION_KEY: Final = 1
"""The kinds of key in a FindCoordinator request."""
SASL_VERSION: Final = 1
METADATA_MAX_AGE: Final = 5.0
"""Seconds after which a client of several brokers asks for their addresses again: a host may have been replaced."""
_SIZE: Final = Layout(">i")


class LeaderInfo(NamedTuple):
    """The epoch and limits that a kafkalite leader reports when a link is opened."""

    epoch: int = -1
    max_commit_bytes: int = 0
    max_request_bytes: int = 0


class _RunningLeaderCheck:
    """A check in its own thread. It may wait for a frozen broker, which must not delay the leader's response."""

    def __init__(self, check_leader: Callable[[], bool]) -> None:
        self._outcomes: list[bool | NotLeaderError] = []
        thread = BackgroundThread("kafkalite-leader-check", lingers=False)
        thread.after(0, partial(self._run, check_leader))
        thread.finish(0)  # At exit, Python may refuse to start a thread. The check then runs here.

    def is_done(self) -> bool:
        """Return whether the check has an outcome."""
        return bool(self._outcomes)

    def result(self) -> bool:
        """Return whether the broker was confirmed, or raise `NotLeaderError`. Call this once, when it `is_done`."""
        if isinstance(self._outcomes[0], NotLeaderError):
            # If the list or a variable kept the error, it would form a reference cycle with its traceback.
            raise cast("NotLeaderError", self._outcomes.pop())
        return bool(self._outcomes[0])

    def _run(self, check_leader: Callable[[], bool]) -> None:
        try:
            self._outcomes.append(check_leader())
        except NotLeaderError as error:
            self._outcomes.append(error)


class BrokerLink:
    """One socket to a broker, for one thread at a time. After an `OSError`, it can only be closed."""

    def __init__(self, address: Address, connected: socket.socket, client_id: str) -> None:
        self.address = address
        self.leader = LeaderInfo()
        self.expiry = float("inf")
        """When the link must be replaced or log in again, by `clock.elapsed()`."""
        self.check_leader: Callable[[BrokerLink, Deadline], bool] | None = None
        """On a link to the leader: asks on another link whether this broker still leads (`_confirms`)."""
        self._cutoff = Deadline(None)
        """When the caller's timeout ends the current request."""
        self._socket = connected
        self._client_id = client_id
        self._correlation_id = 0

    def call(
        self, api: Api, request: Struct, deadline: Deadline, version: int = 0, silence: float = SILENCE_TIMEOUT
    ) -> Any:
        """Send a request and return its response. Raises `OSError` if either is lost or late.

        `silence` is how long even a healthy broker may take, in seconds. After that, this link counts as broken.
        """
        self._correlation_id = (self._correlation_id + 1) % 2**31
        is_flexible = version >= api.flexible
        header = RequestHeader(
            api_key=api.key, api_version=version, correlation_id=self._correlation_id, client_id=self._client_id
        )
        chunks = [*encode(header, 0, is_flexible=is_flexible), *encode(request, version, is_flexible=is_flexible)]
        unsent = memoryview(b"".join([_SIZE.pack(sum(map(len, chunks))), *chunks]))

        self._cutoff = Deadline(calls.allowance())
        silence += len(unsent) / MIN_RATE  # the leader replicates a commit before it responds
        while unsent:
            sent_bytes = self._transfer(self._socket.send, unsent[:RECEIVE_BYTES], deadline, silence)
            unsent = unsent[sent_bytes:]

        (size,) = _SIZE.unpack(self._receive(_SIZE.size, deadline, silence))
        if not _SIZE.size <= size <= MAX_RESPONSE_BYTES:
            raise ConnectionError(f"the broker announced a response of {size} bytes: check security_protocol")
        frame = self._receive(size, deadline, silence)

        prefix = _SIZE.pack(self._correlation_id)
        if is_flexible and api is not API_VERSIONS:
            prefix += b"\0"  # A flexible header ends with its number of tagged fields.
        try:
            if not frame.startswith(prefix):
                raise ValueError("it has an unexpected header")
            return decode(api.response, frame, len(prefix), version, is_flexible=is_flexible)[0]
        except ValueError as error:
            raise ConnectionError(f"the broker's {api.response.__name__} cannot be read: {error}") from error

    def is_usable(self) -> bool:
        """Return whether an idle link is still authenticated, and the broker has not closed it."""
        return clock.elapsed() < self.expiry and not is_readable(self._socket.fileno(), 0)

    def interrupt(self) -> None:
        """Make another thread's current call fail."""
        with interrupts.suppress(OSError):
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)  # `SSLSocket`'s own would drop its TLS state

    def close(self) -> None:
        """Close the socket. This sends nothing if the parent process still has it open."""
        self._socket.close()

    def _receive(self, size: int, deadline: Deadline, silence: float) -> bytes:
        """Receive exactly `size` bytes. Each part extends `_cutoff`, so that a large response has time to arrive."""
        parts = []
        while size:
            part = self._transfer(self._socket.recv, min(size, RECEIVE_BYTES), deadline, silence)
            if not part:
                raise ConnectionError("the broker closed the connection")
            parts.append(part)
            size -= len(part)
            self._cutoff = Deadline(min(calls.allowance(), self._cutoff.left() + len(part) / MIN_RATE))
        return b"".join(parts)

    def _transfer(self, move: Callable[[Any], T], argument: object, deadline: Deadline, silence: float) -> T:
        """Send or receive some bytes, and wait for that as long as the broker leads."""
        end = Deadline(min(silence, deadline.left(), self._cutoff.left()))
        # A check's own requests allow a shorter silence, so they start no further check.
        check_leader = self.check_leader if silence >= SILENCE_TIMEOUT else None
        unconfirmed = Deadline(SILENCE_TIMEOUT if check_leader else None)
        next_check = Deadline(LEADER_CHECK_SECONDS)
        running: _RunningLeaderCheck | None = None

        while True:
            wait_seconds = min(LEADER_CHECK_POLL_SECONDS if running else next_check.left(), unconfirmed.left())
            if not wait_seconds:
                wait_seconds = BACKOFF.initial  # A timeout of 0 would make the socket non-blocking.
            self._socket.settimeout(_seconds(end, wait_seconds))
            try:
                return move(argument)
            except TimeoutError as error:
                interrupts.reraise()
                if error.errno:  # TCP itself has given up.
                    raise

            if running and running.is_done():
                if running.result():
                    unconfirmed = Deadline(SILENCE_TIMEOUT)
                running = None
            if unconfirmed.passed():
                raise TimeoutError("timed out")

            if not running and next_check.passed():
                next_check = Deadline(LEADER_CHECK_SECONDS)
                if check_leader and not end.passed():
                    check_deadline = Deadline(min(SETUP_TIMEOUT, end.left(), unconfirmed.left()))
                    running = _RunningLeaderCheck(partial(check_leader, self, check_deadline))


class ClusterConnection:
    """The connection to a cluster. Threads may share it, and it works in a forked child. Creating one does not block.

    Args:
        bootstrap: Brokers as `host:port`, separated by commas.
        settings: All settings of the scope "cluster".
    """

    def __init__(self, bootstrap: str, settings: Mapping[str, Any]) -> None:
        self.bootstrap = bootstrap
        self.outage = Outage(f"reaching {bootstrap}")
        self.leader: LeaderInfo | None = None
        """The leader's most recent report."""
        self.in_doubt: dict[tuple[int, int], tuple[int, int]] = {}
        """For `native.commit`: by producer id and epoch, the attempts and leader epoch of each unresolved commit."""
        self._settings = settings

        hosts = [address.rpartition(":") for address in bootstrap.split(",")]
        self._seeds: list[Address] = [(host.strip("[]"), int(port)) for host, _, port in hosts]
        """The bootstrap addresses. `_brokers` adds those from the latest metadata."""
        self._brokers = self._seeds
        self._metadata_expiry = Deadline(None)
        self._next_check = Deadline(0)
        """When `recent_leader` may look up the leader again."""
        self._next_spare = Deadline(0)
        """When `_new_link` may start another thread that opens a link."""
        self._turns = count()
        self._avoided: dict[Address, Deadline] = {}
        """Brokers that have not responded since the last attempt to reach them. Others are tried first for a while."""

        self._tls = _tls_context(settings) if "SSL" in settings["security_protocol"] else None
        self._is_closed = False
        self._idle: list[tuple[int, BrokerLink]] = []
        self._busy: dict[BrokerLink, int] = {}
        """As in `_idle`, each link comes with the id of the process that opened it."""

    def versions(self, timeout: float | None = DEFAULT_TIMEOUT) -> dict[int, range]:
        """Return the versions of each API, by key, from any broker of kafkalite or Apache Kafka.

        Raises:
            AuthenticationError: The credentials are wrong, or the broker's certificate is not trusted.
            KafkaTimeoutError: No broker responded within `timeout` seconds.
        """
        return versions_by_key(self.call_any(API_VERSIONS, ApiVersionsRequest(), 0, timeout).api_keys)

    def call_any(self, api: Api, request: Struct, version: int, timeout: float | None = DEFAULT_TIMEOUT) -> Any:
        """Send an idempotent request to any broker of kafkalite or Apache Kafka. Raises as `versions` does."""

        def attempt(deadline: Deadline) -> Any:
            with contextlib.closing(self._open(self._next_broker(), deadline)) as link:
                return link.call(api, request, deadline, version, SETUP_TIMEOUT)

        return Retries(self, timeout).run(attempt)

    def call_leader(self, api: Api, request: Struct, version: int) -> Any:
        """Send an idempotent request of one of Kafka's own APIs to a kafkalite leader. Raises as `versions` does."""

        def attempt(deadline: Deadline) -> Any:
            with self.link(deadline) as link:
                return link.call(api, request, deadline, version)

        return Retries(self, DEFAULT_TIMEOUT).run(attempt)

    def call(
        self,
        api: Api,
        request: Struct,
        timeout: float | None = DEFAULT_TIMEOUT,
        *,
        is_idempotent: bool = True,
        silence: float = SILENCE_TIMEOUT,
    ) -> Any:
        """Send a request of an extension API to the leader. Return the response, or raise its failure.

        With a `silence` above `DEFAULT_TIMEOUT`, `timeout` only limits the search for a leader.

        Raises:
            KafkaTimeoutError: No leader responded within `timeout` seconds.
            OutcomeUnknownError: The request is not idempotent, and its response was lost.
        """
        retries = Retries(self, timeout)
        while True:
            is_in_doubt = False
            with retries, self.link(retries.deadline) as link:
                is_in_doubt = not is_idempotent
                deadline = Deadline(None) if silence > DEFAULT_TIMEOUT else retries.deadline
                response = link.call(api, request, deadline, api.last, silence)
                is_in_doubt = False
                failure = None if response.failure is None else error_of(response.failure)
                if isinstance(failure, NotLeaderError):
                    raise failure
                retries.error = None

            if retries.error is None:
                if failure is not None:
                    raise failure
                return response
            if is_in_doubt:
                raise OutcomeUnknownError(
                    f"the connection to {self.bootstrap} failed during a change ({retries.error}): check whether the "
                    "change was made before you repeat it"
                )
            retries.wait()

    @contextlib.contextmanager
    def link(self, deadline: Deadline) -> Iterator[BrokerLink]:
        """Lend a link to the leader. An exception in the block closes it. Raises `OSError`, `NotLeaderError`."""
        self.check_open()
        if not calls.allowance():
            raise TimeoutError("timed out")
        pid = disk.process_id()
        link = self._idle_link(pid) or self._new_link(deadline)

        try:
            self._busy[link] = pid
            self.check_open()
            if self._metadata_expiry.passed():
                self._find_leader(link, deadline)
            yield link
        except BaseException as error:
            link.close()
            if type(error) is TimeoutError:  # each idle link to a silent broker would cost another wait
                self._trim(0)
            raise
        finally:
            self._busy.pop(link, None)

        self._idle.append((pid, link))
        self._trim(0 if self._is_closed else MAX_IDLE_LINKS)

    @property
    def is_replicated(self) -> bool:
        """Whether another broker may take over."""
        return len(self._brokers) > 1

    def recent_leader(self) -> LeaderInfo | None:
        """Return the leader of several brokers, or None. Every `LEADER_CHECK_SECONDS`, one caller looks it up."""
        if self.is_replicated and self._next_check.passed():
            self._next_check = Deadline(LEADER_CHECK_SECONDS)
            calls.within(Deadline(0), self._ask_leader, Deadline(SETUP_TIMEOUT))
        return self.leader if self.is_replicated else None

    def _ask_leader(self, deadline: Deadline) -> Address | None:
        """Return the leader's address, and update `leader`. Return None if one attempt does not reach it."""
        with interrupts.suppress(OSError, KafkaliteError), self.link(deadline) as link:
            return self._find_leader(link, deadline)
        return None

    def _confirms(self, waiting: BrokerLink, deadline: Deadline) -> bool:
        """Return whether a link's broker responds on another link. Raises `NotLeaderError` if it was deposed."""
        address = self._ask_leader(deadline)
        leader = self.leader  # Read it once, after the request: another thread may reset it.
        if leader is not None and leader.epoch > waiting.leader.epoch:
            raise NotLeaderError(f"the broker at {waiting.address} is no longer the leader")
        return address == waiting.address

    def as_user(self, mechanism: str, name: str, password: str) -> "ClusterConnection":
        """Return a new connection to the same brokers, with another login."""
        protocol = "SASL_PLAINTEXT" if self._tls is None else "SASL_SSL"
        login = {"sasl_mechanism": mechanism, "sasl_username": name, "sasl_password": password}
        brokers = ",".join(f"{host}:{port}" for host, port in self._brokers)
        return ClusterConnection(brokers, {**self._settings, **login, "security_protocol": protocol})

    def offset_metadata(self, group_id: str) -> dict[tuple[str, int], str]:
        """Return the metadata of a group's committed offsets, from its coordinator in any Kafka cluster.

        confluent-kafka reads beyond the end of these strings, and returns arbitrary bytes after them.
        """

        def attempt(deadline: Deadline) -> dict[tuple[str, int], str]:
            with contextlib.closing(self.open_coordinator(group_id, deadline)) as coordinator:
                request = OffsetFetchRequest(group_id=group_id, topics=None)
                response = coordinator.call(OFFSET_FETCH, request, deadline, OFFSET_FETCH_VERSION)
                if response.error_code:
                    raise ConnectionError(f"the group's coordinator is unavailable: error code {response.error_code}")
                # librdkafka appends a NUL byte to the metadata that it commits.
                return {
                    (topic.name, partition.partition_index): (partition.metadata or "").removesuffix("\0")
                    for topic in response.topics
                    for partition in topic.partitions
                }

        return Retries(self, DEFAULT_TIMEOUT).run(attempt)

    def check_open(self) -> None:
        """Raise `ClosedError` after `close`."""
        if self._is_closed:
            raise ClosedError(f"the connection to {self.bootstrap} is closed: open it again with kafkalite.connect()")

    def close(self) -> None:
        """Close all links. Calls in other threads fail."""
        self._is_closed = True
        self._trim(0)
        for link, pid in self._busy.copy().items():
            if pid == disk.process_id():
                link.interrupt()

    def _trim(self, kept: int) -> None:
        """Close the oldest idle links, until only `kept` are left."""
        with contextlib.suppress(IndexError):  # another thread took the last one
            while len(self._idle) > kept:
                _, link = self._idle.pop(0)
                link.close()

    def _idle_link(self, pid: int) -> BrokerLink | None:
        """Take an idle link of this process to the current leader, and close the outdated ones that come before it."""
        with contextlib.suppress(IndexError):
            while True:
                owner, link = self._idle.pop()
                if owner == pid and link.is_usable() and self.leader and link.leader.epoch == self.leader.epoch:
                    return link
                link.close()
        return None

    def _new_link(self, deadline: Deadline) -> BrokerLink:
        """Open a link to the leader. If the caller has too little time for that, a thread opens one for later calls."""
        is_hurried = min(deadline.left(), calls.allowance()) < SILENCE_TIMEOUT
        try:
            return self.open_leader(deadline)
        except TimeoutError:
            if is_hurried and self._next_spare.passed():
                self._next_spare = Deadline(SETUP_TIMEOUT)
                thread = BackgroundThread("kafkalite-connect", lingers=False)
                thread.after(0, lambda: self._ask_leader(Deadline(DEFAULT_TIMEOUT)))  # which leaves its link idle
            raise

    def _next_broker(self) -> Address:
        """Return the brokers' addresses in turn. Skip those that have not responded, unless none has."""
        brokers = [address for address in self._brokers if self._avoided.get(address, Deadline(0)).passed()]
        if not brokers:
            brokers = self._brokers
        return brokers[next(self._turns) % len(brokers)]

    def renew_login(self, link: BrokerLink, deadline: Deadline) -> None:
        """Authenticate again on a link whose login is about to expire (KIP-368)."""
        if clock.elapsed() >= link.expiry:
            self._authenticate(link, deadline)

    def open_leader(self, deadline: Deadline) -> BrokerLink:
        """Open a link to the leader, which the caller closes. Raises `OSError`, `NotLeaderError`."""
        link = self._open(self._next_broker(), deadline)
        try:
            if (leader := self._find_leader(link, deadline)) != link.address:
                link.close()
                link = self._open(leader, deadline)

            versions = link.call(API_VERSIONS, ApiVersionsRequest(), deadline, silence=SETUP_TIMEOUT)
            offered = versions_by_key(versions.api_keys)
            if COMMIT.key not in offered:
                raise UnsupportedError(f"{self.bootstrap} is not a kafkalite server, which this operation requires")
            self._check_release(link, offered, deadline)

            # A request without commits returns the leader's epoch and limits.
            report = link.call(COMMIT, CommitRequest(commits=()), deadline, COMMIT.last)
            if report.failure is not None:
                raise error_of(report.failure)
        except BaseException:
            link.close()
            raise

        link.check_leader = self._confirms
        link.leader = LeaderInfo(report.leader_epoch, report.max_commit_bytes, report.max_request_bytes)
        self.leader = link.leader
        return link

    def _check_release(self, link: BrokerLink, offered: Mapping[int, range], deadline: Deadline) -> None:
        """Raise `UnsupportedError` unless a kafkalite server has the extension APIs in this client's versions."""
        needed = [NeededVersion(api_key=api.key, version=api.last) for api in EXTENSIONS]
        side = side_to_upgrade(needed, offered)
        if not side:
            return

        release = UNNAMED_RELEASE
        if RELEASE.key in offered:
            request = ReleaseRequest(release=__version__, needed=needed)
            release = link.call(RELEASE, request, deadline, silence=SETUP_TIMEOUT).release
        raise UnsupportedError(
            f"the server at {self.bootstrap} runs kafkalite {release:.40}, which cannot work with this client's "
            f"kafkalite {__version__}: upgrade the {side}"
        )

    def open_coordinator(self, key: str, deadline: Deadline, key_type: int = GROUP_KEY) -> BrokerLink:
        """Open a link to the coordinator of a group or a transactional id in any Kafka cluster. Raises `OSError`.

        The caller closes the link.
        """
        request = FindCoordinatorRequest(key=key, key_type=key_type)
        with contextlib.closing(self._open(self._next_broker(), deadline)) as link:
            response = link.call(FIND_COORDINATOR, request, deadline, FIND_COORDINATOR_VERSION)
        if response.error_code:
            raise ConnectionError(f"the coordinator of {key!r} is unavailable: error code {response.error_code}")
        return self._open((response.host, response.port), deadline)

    def _find_leader(self, link: BrokerLink, deadline: Deadline) -> Address:
        """Ask a broker for the leader's address, and remember those of all brokers."""
        request = MetadataRequest(topics=(), allow_auto_topic_creation=False)
        metadata = link.call(METADATA, request, deadline, METADATA_VERSION, SETUP_TIMEOUT)
        self._avoided.pop(link.address, None)
        addresses = {broker.node_id: (broker.host, broker.port) for broker in metadata.brokers}
        self._brokers = list(dict.fromkeys([*self._seeds, *addresses.values()]))
        self._metadata_expiry = Deadline(METADATA_MAX_AGE if len(addresses) > 1 else None)
        if metadata.controller_id not in addresses:
            raise NotLeaderError("the cluster has no leader")
        return addresses[metadata.controller_id]

    def _open(self, address: Address, deadline: Deadline) -> BrokerLink:
        """Connect to a broker and authenticate."""
        deadline = Deadline(_seconds(deadline, SETUP_TIMEOUT))
        self._avoided[address] = Deadline(SILENCE_TIMEOUT)
        with contextlib.ExitStack() as on_error:
            descriptors.fill_standard()
            try:
                seconds = _seconds(Deadline(calls.allowance()), _seconds(deadline, SETUP_TIMEOUT))
                connected = on_error.enter_context(socket.create_connection(address, seconds))
            except (ValueError, OverflowError) as error:
                raise ConnectionError(f"the broker address {address!r:.300} is not valid") from error
            connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            connected.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

            if self._tls is not None:
                try:
                    connected = self._tls.wrap_socket(connected, server_hostname=address[0])
                    on_error.enter_context(connected)
                except ssl.SSLCertVerificationError as error:
                    raise AuthenticationError(
                        f"the certificate of {address[0]}:{address[1]} is not trusted ({error.verify_message}): check "
                        "ssl_ca_location and the host name"
                    ) from error

            link = BrokerLink(address, connected, self._settings["client_id"])
            if "SASL" in self._settings["security_protocol"]:
                self._authenticate(link, deadline)
            on_error.pop_all()
        return link

    def _authenticate(self, link: BrokerLink, deadline: Deadline) -> None:
        """Log in with SASL, and set the link's `expiry` if the broker limits the login's lifetime."""
        mechanism = self._settings["sasl_mechanism"]
        name = self._settings["sasl_username"]
        password = self._settings["sasl_password"]
        if name is None or password is None:
            raise ConfigError("SASL requires sasl_username and sasl_password: set both")

        offered = link.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=mechanism), deadline, SASL_VERSION)
        if offered.error_code and not offered.mechanisms:
            raise AuthenticationError(
                f"{self.bootstrap} does not use SASL: connect without sasl_username, or add a user"
            )
        if offered.error_code:
            raise AuthenticationError(
                f"{self.bootstrap} does not offer {mechanism}: set sasl_mechanism to one of {list(offered.mechanisms)}"
            )

        def exchange(message: bytes) -> bytes:
            response = link.call(SASL_AUTHENTICATE, SaslAuthenticateRequest(auth_bytes=message), deadline, SASL_VERSION)
            if response.error_code:
                raise AuthenticationError(f"{self.bootstrap} refused the login of {name!r}: {response.error_message}")
            if response.session_lifetime_ms:
                link.expiry = clock.elapsed() + SESSION_SHARE * response.session_lifetime_ms / 1000
            return bytes(response.auth_bytes)

        sasl.log_in(mechanism, name, password, exchange)


class Retries:
    """The attempts of one call. As a context manager, it suppresses the errors that another attempt may not have."""

    def __init__(self, connection: ClusterConnection, timeout: float | None) -> None:
        self.deadline = Deadline(None if timeout is None else max(timeout, MIN_TIMEOUT))
        self._cutoff = Deadline(calls.allowance())
        self.error: BaseException | None = None
        """The error of the last attempt that was suppressed."""
        self._connection = connection
        self._failures = 0
        self._delay = 0.0  # The first retry is immediate.

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        if interrupts.is_interrupt(error):
            return False

        is_network_error = isinstance(error, OSError) and not isinstance(error, KafkaliteError)
        if is_network_error or isinstance(error, NotLeaderError):
            self.error = error
            return True
        if error is None:
            self._connection.outage.end()
        return False

    def run(self, attempt: Callable[[Deadline], T]) -> T:
        """Repeat an attempt until it returns. Raises as `wait` does."""
        while True:
            with self:
                return attempt(self.deadline)
            self.wait()

    def wait(self) -> None:
        """Back off before the next attempt. Raises `KafkaTimeoutError` at the deadline, and `ClosedError`."""
        clock.sleep(min(self._delay, self.deadline.left(), self._cutoff.left()))
        self._failures += 1
        self._delay = BACKOFF.delay(self._failures)
        self._connection.check_open()
        if self._delay == BACKOFF.maximum and self.error is not None:  # one closed connection is not an outage
            self._connection.outage.fail(self.error)
        if self.deadline.passed() or self._cutoff.passed():
            raise calls.timed_out(
                f"{self._connection.bootstrap} did not respond in time ({self.error}): check the address, "
                "security_protocol and the credentials, and that the cluster has a leader"
            )


def _seconds(deadline: Deadline, limit: float) -> float:
    """Return the seconds left, but at most `limit`. Raise `TimeoutError` if there are none."""
    left = deadline.left()
    if not left:
        raise TimeoutError("timed out")
    return min(left, limit)


def _tls_context(settings: Mapping[str, Any]) -> ssl.SSLContext:
    try:
        context = ssl.create_default_context(cafile=settings["ssl_ca_location"])
        if settings["ssl_certificate_location"] is not None:
            password = settings["ssl_key_password"] or ""  # with None, OpenSSL would prompt for one
            context.load_cert_chain(settings["ssl_certificate_location"], settings["ssl_key_location"], password)
    except OSError as error:
        interrupts.reraise()
        raise ConfigError(
            f"a TLS file cannot be loaded ({error}): check ssl_ca_location, ssl_certificate_location, "
            "ssl_key_location and ssl_key_password"
        ) from error
    # Python's strict mode refuses certificates that librdkafka accepts, such as a CA from a plain `openssl req -x509`.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.check_hostname = settings["ssl_endpoint_identification_algorithm"] != "none"
    return context
