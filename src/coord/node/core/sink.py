"""Checks and counts a client's requests before the node sees them, whatever protocol they came by."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final

from coord.errors import ApiError, InvalidArgument, no_leader, too_many_requests
from coord.limits import REQUESTS_OPEN_PER_CONNECTION
from coord.mvcc.auth.store import ANONYMOUS, Login
from coord.node.core.activity import Activity
from coord.node.core.ports import NodePort
from coord.node.core.replies import reply_error
from coord.observe.metrics import Metrics
from coord.protocol.id_run import IdRun, Ids
from coord.protocol.ops import Method, Op
from coord.protocol.write_batches import is_run

_CANCEL: Final = int(Method.CANCEL)
_STATUS: Final = int(Method.STATUS)
_NO_REVISION: Final = 0
"""The revision in the error reply to a request that was refused before it reached the log or the reader (S19)."""
_UNKNOWN: Final = "unknown"
_METHOD_NAMES: Final = {int(method): method.name.lower() for method in Method}
_OP_NAMES: Final = {int(op): op.name.lower() for op in Op}
_PUT: Final = _OP_NAMES[int(Op.PUT)]


class ClientSink(ABC):
    """The base class of client connections, which checks a client's requests and is the `Sink` for their replies.

    A subclass translates the replies into its protocol. Whoever answers a request must remove its id from `open`.
    """

    __slots__ = (
        "_has_cluster",
        "activity",
        "has_refused",
        "is_gone",
        "login",
        "metrics",
        "node",
        "open",
        "peer",
        "program",
    )

    def __init__(self, node: NodePort, metrics: Metrics, login: Login = ANONYMOUS) -> None:
        self.node = node
        self.metrics = metrics
        self.login = login
        self.program = ""
        """The client's name. For a client of etcd, it is the user agent."""
        self.peer = login.address
        """The client's address, with its port if that is known."""
        self.activity = Activity()
        self.open: set[int] = set()
        """The ids of requests that wait for their replies."""
        self.is_gone = False
        self.has_refused = False
        """True if this connection has answered a request with an error without passing it to the node. The node does
        not know of that buffered reply, so the code that reads the connection must flush it."""
        self._has_cluster = False
        """Caches that the node has a cluster id. Once true, this never changes."""

    def submit_writes(self, client: int, low: int, ids: Ids, body: bytes, decoded: list[Any]) -> bool:
        """Pass a frame of writes to the node, or refuse all of them and return False.

        `decoded` is the decoded form of `body`.
        """
        still_open = self.open
        new = set(ids.ids) if type(ids) is IdRun else {request_id for request_id, _ in ids}
        count = len(ids)
        self.activity.requests += count
        if len(new) < count or not still_open.isdisjoint(new):
            # A request id is used twice. A refusal under that id would be mistaken for the reply to the other request,
            # so the refusal is sent with id 0.
            twice = new & still_open or {one for one, times in Counter(item[0] for item in ids).items() if times > 1}
            self.refuse(
                [0],
                InvalidArgument(
                    f"coord: request id {min(twice)} is already in use by a pending request on this connection"
                ),
            )
            return False
        if len(still_open) + len(new) > REQUESTS_OPEN_PER_CONNECTION:
            self.refuse([request_id for request_id, _ in ids], too_many_requests())
            return False
        still_open |= new
        counts = self.metrics.client_requests_total
        if is_run(decoded):
            counts[_PUT] += count
        else:
            for _, op, _, _ in decoded:
                counts[_OP_NAMES.get(op, _UNKNOWN) if type(op) is int else _UNKNOWN] += 1
        if self._has_cluster or self._is_clustered():
            self.node.writes(self, client, low, ids, body, decoded)
            return True
        self._refuse_without_cluster([request_id for request_id, _ in ids])
        return False

    def submit_requests(self, requests: Sequence[tuple[int, int, int, list[Any]]]) -> None:
        """Pass on requests that are not writes, each `(id, method, timeout_ms, arguments)`."""
        counts = self.metrics.client_requests_total
        still_open = self.open
        self.activity.requests += len(requests)
        is_clustered = self._has_cluster or self._is_clustered()
        for request_id, method, timeout_ms, arguments in requests:
            counts[_METHOD_NAMES.get(method, _UNKNOWN)] += 1
            if method != _CANCEL:
                if request_id in still_open:
                    self.refuse(
                        [0],
                        InvalidArgument(
                            f"coord: request id {request_id} is already in use by a pending request on this connection"
                        ),
                    )
                    continue
                if len(still_open) >= REQUESTS_OPEN_PER_CONNECTION:
                    self.refuse([request_id], too_many_requests())
                    continue
                still_open.add(request_id)
                if not is_clustered and method != _STATUS:
                    self._refuse_without_cluster([request_id])
                    continue
            self.node.request(self, request_id, method, timeout_ms, arguments)

    def refuse(self, ids: Iterable[int], error: ApiError) -> None:
        """Answer invalid requests with an error, without passing them to the node. A subclass may also log them."""
        self.reject(ids, error)

    def reject(self, ids: Iterable[int], error: ApiError) -> None:
        """Answer requests with an error, without passing them to the node and without logging them."""
        self.has_refused = True
        for request_id in ids:
            self.reply(reply_error(request_id, _NO_REVISION, error))

    def end(self) -> None:
        """Tell the node that the client has gone, so that it drops its watches and reads. Proposed writes continue."""
        self.is_gone = True
        self.node.forget(self)

    def _is_clustered(self) -> bool:
        self._has_cluster = self.node.cluster_id != 0
        return self._has_cluster

    def _refuse_without_cluster(self, ids: list[int]) -> None:
        # Clients retry several times a second, so this refusal is not logged.
        self.reject(
            ids,
            self.node.health()["linearizable_read"] or no_leader("this member has not created or joined a cluster yet"),
        )

    # ---- The methods of `Sink`, which the node calls

    @abstractmethod
    def reply(self, reply: bytes) -> None:
        """Buffer a reply, and take its id out of `open`."""

    @abstractmethod
    def notify(self, notification: bytes) -> None:
        """Buffer a notification."""

    @abstractmethod
    def flush(self) -> None:
        """Send what is buffered."""

    @abstractmethod
    def is_slow(self) -> bool:
        """Return True if so much output is unsent that watch events and large ranges should be held back."""
