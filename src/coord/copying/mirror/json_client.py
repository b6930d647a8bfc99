"""A client for the source or the target of a mirror. It uses the JSON gateway API, which both etcd and coord serve.

The same requests are sent over gRPC if the gateway is off, or if a client certificate is used. etcd's gateway rejects a
client certificate that has a common name, and fails unless the server's own certificate is valid for client use too.
"""

from __future__ import annotations

import json
import queue
import re
import socket
import ssl
import threading
from binascii import a2b_base64, b2a_base64
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse, IncompleteRead, RemoteDisconnected
from itertools import islice
from typing import Any, Final, Protocol

import orjson
from attrs import define, field, frozen

from coord.client.connection.endpoints import Endpoint
from coord.client.connection.profile_file import ProfileFile
from coord.client.core.retry import TRANSIENT_LIMITS
from coord.command_base.errors import LOGIN_FROM_ENVIRONMENT, CommandError, describe_error
from coord.command_base.progress import Phase
from coord.copying.mirror.changes import Change, Event, Pair, Record, WatchMessage
from coord.errors import ApiError, Code, Compacted, Kind, ResourceExhausted, kind_of
from coord.limits import MIB
from coord.transport.tls.context import Tls
from coord.transport.tls.socket import explain as tls_reason
from coord.types import prefix_end
lazy from coord.copying.mirror.grpc_client import GrpcConnection

Json = dict[str, Any]

_CODES: Final[Mapping[int, Code]] = dict(zip([1, 2, 3, 4, 5, *range(7, 17)], Code, strict=True))
"""Maps gRPC's numeric status codes to `Code`."""
_NODE_FAILED: Final = {Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.CANCELED, Code.UNKNOWN, Code.INTERNAL}
"""Status codes that a node may return while it starts or stops. Another node may be able to serve the request, or the
same node later."""
_NODE_NOT_READY: Final = (Kind.NOT_CAPABLE, Kind.NOT_FOR_LEARNER, Kind.LOGIN_ENDED)
"""Error kinds after which another endpoint is tried. `LOGIN_ENDED` is among them because a token becomes invalid when
it expires or its node stops, and a JWT also whenever any user or role changes."""
_DENIED: Final = (Kind.PERMISSION_DENIED, Kind.ROLE_NEEDED, Kind.WRONG_PASSWORD, Kind.USER_NOT_FOUND)
_CLOSED: Final = "the connection was closed"
_QUOTED_BYTES: Final = 100
_PAGE_BYTES_MAX: Final = 8 * MIB
"""The size limit for a range response with more than one key. A larger page is requested again with fewer keys."""
_ANSWER_BYTES_MAX: Final = 128 * MIB
_KEEPS_DELETES: Final = (3, 6)
"""From this etcd version on, a watch still delivers the deletes of the revision at which the history was compacted."""
_IDLE_TIMEOUT_S: Final = 1500.0
"""A stream that is silent for this long is considered dead. etcd sends a progress notification every 10 to 11 minutes,
but skips the first one after an event."""
_MESSAGES_WAITING: Final = 4
"""How many messages of a stream are buffered. The number is small because each can be up to 2 MB."""


PAGE_BYTES: Final = MIB
PAGE_KEYS_MAX: Final = 500
_NEIGHBOURS_MAX: Final = 8
"""A search for single keys takes smaller pages if it has read more than this many keys for each of them."""


@define
class PageSize:
    """The number of keys to request in the next page of a range, adjusted so that a page has about `PAGE_BYTES`.

    etcd only limits a page by its number of keys, and does not reveal sizes in advance. Small values say little about
    the following ones, so the number grows slowly and shrinks immediately.
    """

    keys: int = 8

    def adapt(self, size_bytes: int) -> None:
        """Adjust the number of keys, given the size in bytes of the page that was just read."""
        fitting = PAGE_BYTES * self.keys // max(size_bytes, 1)
        self.keys = max(min(fitting, self.keys + max(self.keys // 8, 1), PAGE_KEYS_MAX), 1)

    def shrink(self) -> None:
        """Request fewer keys per page, after a page has failed or was mostly useless."""
        self.keys = max(self.keys // 8, 1)


class MirrorError(CommandError):
    """A call to a cluster has failed. If `is_transient`, a retry may succeed."""

    def __init__(self, text: str, hint: str = "", *, is_transient: bool = False) -> None:
        super().__init__(text, hint=hint)
        self.is_transient = is_transient

    @property
    def is_denied(self) -> bool:
        """True if the user is unknown, or lacks a permission."""
        return not self.is_transient and self.kind in _DENIED


class WatchIdle(Exception):
    """A watch has been silent for so long that a proxy or a firewall may have dropped its connection."""


class _NoGateway(HTTPException):
    """The response is not JSON, so the endpoint may have no JSON gateway."""


class Connection(Protocol):
    """A connection to a cluster, over the JSON gateway or gRPC, that makes one call at a time."""

    def call(self, path: str, body: Json, token: str, bytes_max: int) -> Iterator[Json]:
        """Make a call, and yield each response as `{"result": …}`, or `{"error": …}` if the call fails.

        Raises `OSError`, `HTTPException`, `ValueError`, and `ResourceExhausted` if a response is larger than
        `bytes_max`.
        """


@frozen
class _Gateway:
    http: HTTPConnection

    def call(self, path: str, body: Json, token: str, bytes_max: int) -> Iterator[Json]:
        headers = {"Content-Type": "application/json", "Grpc-Metadata-hasleader": "true"}
        if token:
            headers["Authorization"] = token
        self.http.request("POST", f"/v3/{path}", json.dumps(body), headers)
        with self.http.getresponse() as response:
            if response.status == 200 and path in ("watch", "maintenance/snapshot"):
                while line := response.readline(bytes_max):
                    yield orjson.loads(line)
                return
            data = _body(response, bytes_max)
        try:
            answer: Json = {**orjson.loads(data)}
        except ValueError, TypeError, RecursionError:
            reason = data[:_QUOTED_BYTES].decode("utf-8", "replace").strip()
            raise _NoGateway(f"HTTP status {response.status}, {reason}") from None
        if response.status == 200:
            yield {"result": answer}
        else:
            # A streaming call already wraps its error in an "error" object, even if it fails before the first message.
            # Other calls do not.
            yield answer if isinstance(answer.get("error"), dict) else {"error": answer}


@define(eq=False)
class Cluster:
    """A client for a mirror's source or target.

    `role` says which, for error messages. Calls fail over between endpoints.
    """

    role: str
    endpoints: Sequence[Endpoint]
    timeout_s: float
    connect_timeout_s: float
    tls: Tls | None = None
    user: str = ""
    password: str = field(default="", repr=False)
    flag_prefix: str = ""
    """The prefix of the command-line flags that configure this cluster, for hints. Empty if it uses the global
    flags."""
    id: int = 0
    """The cluster's id, known after the first answer."""
    profile: ProfileFile | None = None
    """The profile file, if any. Its CA and credentials are reloaded for each new connection and each login."""
    _next: int = 0
    _connection: tuple[socket.socket, Connection] | None = None
    _lacks_gateway: bool = False
    _token: str = field(default="", repr=False)

    @property
    def endpoint(self) -> Endpoint:
        """The endpoint that requests currently go to."""
        return self.endpoints[self._next]

    def call(self, path: str, body: Json, bytes_max: int = _ANSWER_BYTES_MAX) -> Json:
        """Make a call.

        Raises `Compacted`, `ResourceExhausted` if a message is too large, and otherwise `MirrorError`.
        """
        return self._with_failover(lambda: self._request(path, body, bytes_max))

    def revision(self, prefix: bytes, kept: int = 0) -> int:
        """Return the current revision. The user needs only the permission to read keys with this prefix.

        Raises `Compacted` if history no longer has the revision `kept`.
        """
        asked = {"key": text(prefix or b"\0"), "keys_only": True, "revision": str(kept)}
        return int(self.call("kv/range", asked)["header"]["revision"])

    def may_omit_deletes(self) -> bool:
        """Return True if a watch may lack the deletes of a revision, if history is compacted to exactly that one."""
        try:
            release = str(self.call("maintenance/status", {}).get("version"))
        except MirrorError as error:
            if error.is_transient:
                raise
            return True
        return tuple(map(int, re.findall(r"[0-9]+", release))) < _KEEPS_DELETES

    def has_auth(self) -> bool:
        """Return True if authentication is enabled. Call this only after the cluster has served a request."""
        if self.user:
            return bool(self._token)
        if self.tls is None or not self.tls.cert_file:
            return False
        # The certificate may have served as the login.
        try:
            return bool(self.call("auth/status", {}).get("enabled"))
        except MirrorError as error:
            if error.is_transient:
                raise
        # etcd 3.4 lacks that call, and later ones allow it only to root. But all say why they refuse a login.
        try:
            self.call("auth/authenticate", {})
        except MirrorError as error:
            if error.is_transient:
                raise
            return error.kind is not Kind.AUTH_DISABLED
        return True

    def get(self, key: bytes, revision: int = 0) -> tuple[bytes, int] | None:
        """Return a key's value and the revision of its last change, or None."""
        for pair in self.call("kv/range", {"key": text(key), "revision": str(revision)}).get("kvs", ()):
            return a2b_base64(pair.get("value", "")), int(pair["mod_revision"])
        return None

    def granted_ttl_s(self, lease: int) -> int:
        """Return the TTL with which a lease was granted, or 0 if there is no such lease."""
        return int(self.call("lease/timetolive", {"ID": str(lease)}).get("grantedTTL", 0))

    def write_if_unchanged(
        self, key: bytes, revision: int, operations: Sequence[Json], compares: Sequence[Json] = ()
    ) -> int | None:
        """Run operations if `key` was last changed at `revision`, and if the other `compares` hold.

        Return the new revision, or None if nothing was run.
        """
        guard = {"target": "MOD", "result": "EQUAL", "key": text(key), "mod_revision": str(revision)}
        answer = self.call("kv/txn", {"compare": [guard, *compares], "success": operations})
        return int(answer["header"]["revision"]) if answer.get("succeeded") else None

    def pairs(self, prefix: bytes, revision: int = 0, *, keys_only: bool = False) -> Iterator[Pair]:
        """Yield the pairs with a prefix in the order of their keys, page by page."""
        return (one[:3] for one in self.records(prefix, revision, keys_only=keys_only))

    def records(
        self, prefix: bytes, revision: int = 0, *, keys_only: bool = False, phase: Phase | None = None
    ) -> Iterator[Record]:
        """Yield the same as `pairs`, together with the revisions of each key. `phase` gets their total and count."""
        asked: Json = {**interval(prefix), "revision": str(revision), "keys_only": keys_only}
        size = PageSize()
        while True:
            answer = self._page(prefix, asked, size)
            records = [_record(one) for one in answer.get("kvs", ())]
            if phase is not None and not phase.total:
                phase.total = int(answer.get("count", 0))
            yield from records if phase is None else phase.counted(records)
            if not answer.get("more"):
                return
            asked["key"] = text(records[-1].key + b"\0")
            size.adapt(sum(len(one.key) + len(one.value) for one in records))

    def records_of(self, keys: Sequence[bytes]) -> Iterator[Record]:
        """Yield the newest records of those of the sorted `keys` that exist. Neighbours are read in one page."""
        size = PageSize()
        done = 0
        while done < len(keys):
            some = keys[done : done + size.keys]
            answer = self._page(some[0], {"key": text(some[0]), "range_end": text(some[-1] + b"\0")}, size)
            records = [_record(one) for one in answer.get("kvs", ())]
            asked = set(some)
            yield from (one for one in records if one.key in asked)
            covered = bisect_right(some, records[-1].key) if answer.get("more") else len(some)
            done += covered
            if covered * _NEIGHBOURS_MAX < len(records):
                size.shrink()
            else:
                size.adapt(sum(len(one.key) + len(one.value) for one in records))

    def _page(self, prefix: bytes, asked: Json, size: PageSize) -> Json:
        """Read one page of a range, retrying with fewer keys if it is too large or fails."""
        while size.keys > 1:
            try:
                return self.call("kv/range", {**asked, "limit": str(size.keys)}, _PAGE_BYTES_MAX)
            except ResourceExhausted:
                pass
            except MirrorError:
                # The range request has failed. Check that the cluster answers a small request, which raises otherwise.
                # If it does, the page took too long or a proxy rejected its size, so a page with fewer keys may work.
                self.revision(prefix)
            size.shrink()
        try:
            return self.call("kv/range", {**asked, "limit": "1"})
        except ResourceExhausted as error:
            raise self._refusal(error) from error

    @contextmanager
    def watch(self, prefix: bytes, since: int) -> Iterator[Stream]:
        """Watch all keys with a prefix from a revision on."""
        # Make an ordinary request first, which fails over to a working node and renews an expired login.
        self.revision(prefix)
        create = {**interval(prefix), "start_revision": str(since), "fragment": True, "progress_notify": True}
        stream = self._with_failover(lambda: self._open("watch", {"create_request": create}))
        try:
            yield stream
        finally:
            stream.close()

    def snapshot(self) -> Iterator[bytes]:
        """Yield the chunks of a snapshot file of etcd. The caller has to check that it is whole."""
        # A linearizable read first ensures that the node that sends the snapshot has applied all acknowledged changes.
        self.revision(b"")
        with closing(self._with_failover(lambda: self._open("maintenance/snapshot", {}))) as stream:
            yield from stream.blobs()

    def close(self) -> None:
        """Close the connection. The next call opens another one."""
        if self._connection is not None:
            self._connection[0].close()
        self._connection = None

    # ---- how calls are made

    def _with_failover[Answer](self, call: Callable[[], Answer]) -> Answer:
        """Run `call`, trying each endpoint in turn if a node is unreachable or not ready."""
        failures = []
        hint = ""
        for _ in self.endpoints:
            try:
                return self._with_login(call)
            except Compacted:
                raise
            except ApiError as error:
                if isinstance(error, ResourceExhausted) and error.kind not in TRANSIENT_LIMITS:
                    raise
                if error.code not in _NODE_FAILED and error.kind not in _NODE_NOT_READY:
                    raise self._refusal(error) from error
                why = error.text
            except (OSError, HTTPException, ValueError) as error:
                why = _why(error)
                if isinstance(error, ssl.SSLError):
                    hint = f"pass the CA's certificate with --{self.flag_prefix}cacert; if that port has no TLS, use http://"
            failures.append(f"{self.endpoint}: {why}")
            self.close()
            self._next = (self._next + 1) % len(self.endpoints)
        raise MirrorError(f"the {self.role} cannot be reached: {'; '.join(failures)}", hint, is_transient=True)

    def _with_login[Answer](self, call: Callable[[], Answer]) -> Answer:
        if self.user and not self._token:
            self._login()
        try:
            return call()
        except ApiError as error:
            # Log in again if the token has expired, or if there is none because authentication was only enabled after
            # the first login attempt.
            if not self.user or error.kind not in (Kind.LOGIN_ENDED, Kind.NO_LOGIN):
                raise
        self._login()
        return call()

    def _reload(self) -> None:
        if (file := self.profile) is not None:
            file.reload()
            self.tls = file.tls
            self.user = file.credentials.user
            self.password = file.credentials.password

    def _login(self) -> None:
        self._reload()
        self._token = ""
        try:
            self._token = self._request("auth/authenticate", {"name": self.user, "password": self.password})["token"]
        except ResourceExhausted as error:
            raise MirrorError(f"the {self.role} refused the request: {error.text}", is_transient=True) from error
        except ApiError as error:
            if error.kind is not Kind.AUTH_DISABLED:
                raise

    def _refusal(self, error: ApiError) -> MirrorError:
        reason, hint = describe_error(error)
        if self.flag_prefix:
            hint = hint.removesuffix(LOGIN_FROM_ENVIRONMENT).replace("--user", f"--{self.flag_prefix}user")
        return MirrorError(
            f"the {self.role} refused the request: {reason}", hint, is_transient=error.kind in TRANSIENT_LIMITS
        )

    def _request(self, path: str, body: Json, bytes_max: int = _ANSWER_BYTES_MAX) -> Json:
        try:
            answers = self._exchange(path, body, bytes_max)
        except _NoGateway as error:
            self._lacks_gateway = True
            try:
                answers = self._exchange(path, body, bytes_max)
                # The endpoint has no JSON gateway, so the request was repeated over gRPC. A coord port that does not
                # serve gRPC to this client rejects every message as too large. If the cluster has never answered
                # before, take that error to mean that there is no gRPC either.
                if not self.id and isinstance(_error(answers[-1].get("error", {})), ResourceExhausted):
                    raise error
            except OSError, HTTPException, ValueError:
                self.close()
                self._lacks_gateway = False
                # The response was not JSON, and gRPC has failed too. If the cluster has answered before (its id is
                # known), this is probably a proxy's error page while the cluster restarts, so treat it as transient.
                if self.id:
                    raise error from None
                raise MirrorError(
                    f"the {self.role} serves neither the JSON gateway nor gRPC at {self.endpoint}: {error}",
                    "use the client port of etcd 3.4 or later, or of coord; if that port requires TLS, use https://",
                ) from None
        if "error" in answers[-1]:
            raise _error(answers[-1]["error"])
        answer: Json = answers[0]["result"]
        if header := answer.get("header"):
            self.id = int(header["cluster_id"])
        return answer

    def _exchange(self, path: str, body: Json, bytes_max: int) -> list[Json]:
        is_reused = self._connection is not None
        self._connection = self._connection or self._connect()
        try:
            if answers := list(islice(self._connection[1].call(path, body, self._token, bytes_max), 2)):
                return answers
            raise HTTPException("its answer is empty")
        except BaseException as error:
            self.close()
            if not is_reused or not isinstance(error, OSError | HTTPException):
                raise
        # The reused connection may have been closed by the node long ago, so retry on a new one. Resending is safe,
        # because the mirror's writes of mirrored keys are guarded by a compare.
        return self._exchange(path, body, bytes_max)

    def _connect(self) -> tuple[socket.socket, Connection]:
        self._reload()
        endpoint = self.endpoint
        is_grpc = self._lacks_gateway
        context = (self.tls or Tls()).context() if endpoint.is_tls or self.tls is not None else None
        sock = socket.create_connection(endpoint.address or (endpoint.host, endpoint.port), self.connect_timeout_s)
        try:
            for option, value in _TCP_OPTIONS:
                sock.setsockopt(*option, value)
            if context is not None:
                if is_grpc or (self.tls is not None and self.tls.cert_file):
                    context.set_alpn_protocols(["h2", "http/1.1"])
                sock = context.wrap_socket(sock, server_hostname=endpoint.host.removesuffix("."))
                is_grpc = sock.selected_alpn_protocol() == "h2"
            sock.settimeout(self.timeout_s)
        except BaseException:
            sock.close()
            raise
        if is_grpc:
            host = f"[{endpoint.host}]" if ":" in endpoint.host else endpoint.host
            return sock, GrpcConnection(sock, f"{'https' if context else 'http'}://{host}:{endpoint.port}")
        http = HTTPConnection(endpoint.host, endpoint.port)
        # Give `HTTPConnection` the existing socket, and disable its automatic reconnect, which would not use TLS.
        http.sock = sock
        http.auto_open = 0
        return sock, _Gateway(http)

    def _open(self, path: str, body: Json) -> Stream:
        sock, connection = self._connect()
        # A snapshot needs this long timeout just like a watch, because a coord node builds the whole file before it
        # sends anything.
        sock.settimeout(_IDLE_TIMEOUT_S)
        return Stream(self.role, self.endpoint, sock, connection.call(path, body, self._token, _ANSWER_BYTES_MAX))


def _tcp_options() -> list[tuple[tuple[int, int], int]]:
    """Return the socket options to set. TCP keepalive detects within half a minute that the remote host is gone."""
    options = [((socket.IPPROTO_TCP, socket.TCP_NODELAY), 1), ((socket.SOL_SOCKET, socket.SO_KEEPALIVE), 1)]
    for name, value in (("TCP_KEEPIDLE", 10), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 4)):
        if hasattr(socket, name):
            options.append(((socket.IPPROTO_TCP, getattr(socket, name)), value))
    return options


_TCP_OPTIONS: Final = _tcp_options()


class Stream:
    """The messages of a watch or a snapshot.

    A background thread reads them into a queue, because a read that has timed out cannot be resumed.
    """

    def __init__(self, role: str, endpoint: Endpoint, sock: socket.socket, answers: Iterator[Json]) -> None:
        self.endpoint = endpoint
        self._role = role
        self._sock = sock
        self._answers = answers
        self._messages: queue.Queue[Json | Exception] = queue.Queue(_MESSAGES_WAITING)
        self._is_closed = False
        self._thread = threading.Thread(target=self._read, daemon=True)
        self._thread.start()

    def next(self, timeout_s: float) -> WatchMessage | None:
        """Return the next message of a watch, or None if there is none in time.

        Raises `Compacted` if the next revisions are gone, `WatchIdle`, and `MirrorError` if the watch has ended.
        """
        try:
            message = self._messages.get(timeout=timeout_s)
        except queue.Empty:
            return None
        if isinstance(message, TimeoutError):
            raise WatchIdle
        if isinstance(message, Exception):
            raise self._failure("has ended the watch", message) from message
        result: Json = message["result"]
        if compacted := int(result.get("compact_revision", 0)):
            raise Compacted("the revisions that the watch needs next have been compacted", compacted)
        if result.get("canceled"):
            refusal = ApiError(str(result.get("cancel_reason", "no reason given")))
            raise self._failure("refused the watch", refusal) from refusal
        events = [_event(one) for one in result.get("events", ())]
        revision = int(result["header"]["revision"])
        return WatchMessage(revision, events, bool(result.get("created")), bool(result.get("fragment")))

    def blobs(self) -> Iterator[bytes]:
        """Yield the chunks of a snapshot. Raises `MirrorError` if it breaks off."""
        while not isinstance(message := self._messages.get(), EOFError):
            if isinstance(message, Exception):
                raise self._failure(
                    "did not send a complete etcd snapshot, which is needed to import its users", message
                ) from message
            yield a2b_base64(message["result"].get("blob", ""))

    def close(self) -> None:
        """End the call."""
        self._is_closed = True
        with suppress(OSError):
            # Call the plain socket's method directly. `SSLSocket.shutdown` would also drop the encryption, while the
            # reader thread may still be sending.
            socket.socket.shutdown(self._sock, socket.SHUT_RDWR)
        with suppress(queue.Empty):
            while True:
                self._messages.get_nowait()
        self._thread.join()
        self._sock.close()

    def _failure(self, what: str, error: Exception) -> MirrorError:
        is_denied = isinstance(error, ApiError) and error.kind in _DENIED
        return MirrorError(f"the {self._role} {what}: {_why(error)}", is_transient=not is_denied)

    def _read(self) -> None:
        end: Exception = EOFError(_CLOSED)
        try:
            for answer in self._answers:
                if "error" in answer:
                    raise _error(answer["error"])
                self._messages.put(answer)
                if self._is_closed:
                    break
        except (ApiError, OSError, HTTPException, ValueError, RecursionError) as error:
            end = error
        # Drop the last reference to the response generator, so that it is closed and releases its resources.
        self._answers = iter(())
        if not self._is_closed:
            self._messages.put(end)


def text(data: bytes) -> str:
    """Return bytes in Base64, as the gateway takes them."""
    return b2a_base64(data, newline=False).decode()


def interval(prefix: bytes) -> Json:
    """Return the `key` and `range_end` fields of a request for all keys with this prefix."""
    return {"key": text(prefix or b"\0"), "range_end": text(prefix_end(prefix))}


def write_of(key: bytes, value: bytes | None) -> Json:
    """Return the operation of a transaction that puts a key, or deletes it if `value` is None."""
    if value is None:
        return {"request_delete_range": {"key": text(key)}}
    return {"request_put": {"key": text(key), "value": text(value)}}


def unchanged_since(key: bytes, revision: int) -> Json:
    """Return the compare that holds if a key is missing, or was last changed no later than `revision`."""
    return {"target": "MOD", "result": "LESS", "key": text(key), "mod_revision": str(revision + 1)}


def operation_of(change: Change) -> Json:
    """Return the operation of a transaction that applies a change, unless its key holds or waits for a lock (S56)."""
    write = write_of(change.key, change.value)
    if not change.spared_lease:
        return write
    lease = str(change.spared_lease)
    is_no_contender = {"target": "LEASE", "result": "NOT_EQUAL", "key": text(change.key), "lease": lease}
    return {"request_txn": {"compare": [is_no_contender], "success": [write]}}


def _event(wire: Json) -> Event:
    pair = wire["kv"]
    value = None if wire.get("type") == "DELETE" else a2b_base64(pair.get("value", ""))
    return Event(int(pair["mod_revision"]), a2b_base64(pair["key"]), value, int(pair.get("lease", 0)))


def _body(response: HTTPResponse, bytes_max: int) -> bytes:
    """Read an answer. Raises `ResourceExhausted` if it is too long, and `IncompleteRead` if it is cut off."""
    data = bytearray()
    while chunk := response.read(MIB):
        data += chunk
        if len(data) > bytes_max:
            raise ResourceExhausted(f"a response is larger than {bytes_max // MIB} MiB")
    if response.length:
        raise IncompleteRead(b"", response.length)
    return bytes(data)


def _record(wire: Json) -> Record:
    return Record(
        a2b_base64(wire["key"]),
        a2b_base64(wire.get("value", "")),
        int(wire.get("lease", 0)),
        int(wire.get("create_revision", 0)),
        int(wire.get("mod_revision", 0)),
    )


def _error(wire: Json) -> ApiError:
    code = _CODES.get(int(wire.get("code") or wire.get("grpc_code") or 2), Code.UNKNOWN)
    reason = str(wire.get("message") or wire.get("error") or "no reason given")
    if kind_of(reason) is Kind.COMPACTED:
        return Compacted(reason)
    return ApiError.from_wire([code, reason, []])


def _why(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return tls_reason(error)
    if isinstance(error, RemoteDisconnected):
        return "it closed the connection; if it requires TLS, use https://"
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__
