"""Bare clients for coord's own protocol, etcd's gRPC and etcd's JSON. They check nothing, and repeat nothing.

A request is the name of etcd's method, such as `KV/Put`, and the values of its message (`coord.etcd.encoding.schema`).
"""

from __future__ import annotations

import base64
import http.client
import json
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Protocol

import grpc  # type: ignore[import-untyped]
from websockets.exceptions import WebSocketException
from websockets.sync.client import connect
from websockets.typing import Subprotocol

from coord import limits
from coord.codec import decode, encode
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.encoding.schema import MESSAGES
from coord.etcd.json_paths import PATHS
from coord.etcd.services.unary import UNARY_CALLS
from coord.protocol.ops import SUBPROTOCOL, ClientMessage, Method, Op, ServerMessage

Values = Sequence[Any]
PASSWORD = "the password of all users"
TIMEOUT_MS = limits.REQUEST_TIMEOUT_MS_MAX
JSON_CONNECTIONS = 85
BROKEN = (OSError, WebSocketException, http.client.HTTPException)
"""What a client raises if the node ends the connection."""


class Refused(Exception):
    """The node has answered with an error."""


class BareClient(Protocol):
    def log_in(self, user: str) -> None: ...

    def encoded(self, method: str, requests: Sequence[Values]) -> Callable[[], int]:
        """Return a function that sends the requests at once, and returns how many bytes answered them."""

    def raw(self, method: str, body: bytes) -> int:
        """Send these bytes as a request, and return how many bytes answered it."""

    def watch(self, request: Values, count: int) -> Iterator[bytes]:
        """Create `count` equal watches on one stream, and return the messages that follow their creation."""

    def close(self) -> None: ...


def path_of(method: str) -> str:
    return f"/etcdserverpb.{method}"


class NativeClient:
    """coord's protocol: CBOR over a WebSocket."""

    def __init__(self, endpoint: str) -> None:
        self._link = connect(
            f"ws://{endpoint}", subprotocols=[Subprotocol(SUBPROTOCOL)], compression=None, max_size=None,
            ping_interval=None, proxy=None, open_timeout=60, close_timeout=0.1,
        ).__enter__()  # fmt: skip
        self._link.recv()
        self.result: Any = None
        """Of the last reply."""

    def log_in(self, user: str) -> None:
        self.ask(Method.AUTHENTICATE, [user, PASSWORD])

    def encoded(self, method: str, requests: Sequence[Values]) -> Callable[[], int]:
        translated = [UNARY_CALLS[path_of(method)].request(list(values)) for values in requests]
        return self._sender(translated[0][0], [arguments for _, arguments in translated])

    def ask(self, code: int, *requests: Values) -> int:
        """Send requests in coord's own terms."""
        return self._sender(code, requests)()

    def _sender(self, code: int, requests: Sequence[Values]) -> Callable[[], int]:
        """The frames are as full as the limits allow."""
        sample = encode([len(requests), int(code), TIMEOUT_MS, requests[-1]])
        share = max(1, min(limits.MAX_REQUEST_BYTES_DEFAULT // len(sample), limits.REQUESTS_OPEN_PER_CONNECTION))
        parts = [requests[first : first + share] for first in range(0, len(requests), share)]
        frames = [(_frame(int(code), part, number * share + 1), len(part)) for number, part in enumerate(parts)]
        if len(requests) > limits.REQUESTS_OPEN_PER_CONNECTION:
            return lambda: sum(self._exchange([frame], count) for frame, count in frames)
        return lambda: self._exchange([frame for frame, _ in frames], len(requests))

    def raw(self, method: str, body: bytes) -> int:
        return self._exchange([encode([int(ClientMessage.WRITES), 0, 0, [[1, TIMEOUT_MS]], body])], 1)

    def _exchange(self, frames: Sequence[bytes], unanswered: int) -> int:
        for frame in frames:
            self._link.send(frame)
        size = 0
        while unanswered > 0:
            data = self._link.recv(decode=False)
            size += len(data)
            message = decode(data, is_counted=False)
            for reply in message[5] if message[0] == ServerMessage.REPLIES else ():
                if len(reply) == 4:
                    raise Refused(reply[3][1])
                unanswered -= 1
                self.result = reply[2]
        return size

    def watch(self, request: Values, count: int) -> Iterator[bytes]:
        key, range_end, start, _, _, prev_kv = request
        self.ask(Method.WATCH_CREATE, *[[key, range_end, start, 0, False, False, prev_kv, False, True]] * count)
        return iter(lambda: self._link.recv(decode=False), None)

    def close(self) -> None:
        self._link.close()


def _frame(code: int, requests: Sequence[Values], first: int) -> bytes:
    ids = range(first, first + len(requests))
    if code < Op.RANGE or code in (Op.IMPORT_PART, Op.IMPORT_COMMIT, Op.QUOTA_SET):
        body = encode([[0, code, None, arguments] for arguments in requests])
        return encode([int(ClientMessage.WRITES), 0, 0, [[number, TIMEOUT_MS] for number in ids], body])
    numbered = [[number, code, TIMEOUT_MS, arguments] for number, arguments in zip(ids, requests, strict=True)]
    return encode([int(ClientMessage.REQUESTS), numbered])


class GrpcClient:
    """etcd's gRPC, by Google's library."""

    def __init__(self, endpoint: str) -> None:
        options = {"max_receive_message_length": -1, "use_local_subchannel_pool": 1, "enable_http_proxy": 0}
        self._channel = grpc.insecure_channel(endpoint, [(f"grpc.{name}", value) for name, value in options.items()])
        self._options: dict[str, Any] = {"timeout": TIMEOUT_MS / 1000}
        self._closed = threading.Event()

    def log_in(self, user: str) -> None:
        call = self._channel.unary_unary(path_of("Auth/Authenticate"))
        _, token = read("AuthenticateResponse", call(write("AuthenticateRequest", [user, PASSWORD])))
        self._options["metadata"] = [("token", token)]

    def encoded(self, method: str, requests: Sequence[Values]) -> Callable[[], int]:
        bodies = [write(UNARY_CALLS[path_of(method)].request_type, values) for values in requests]
        return lambda: self._exchange(method, bodies)

    def raw(self, method: str, body: bytes) -> int:
        return self._exchange(method, [body])

    def _exchange(self, method: str, bodies: Sequence[bytes]) -> int:
        call = self._channel.unary_unary(path_of(method))
        try:
            return sum(len(future.result()) for future in [call.future(body, **self._options) for body in bodies])
        except grpc.RpcError as error:
            raise Refused(error.details()) from None

    def watch(self, request: Values, count: int) -> Iterator[bytes]:
        def requests() -> Iterator[bytes]:
            yield from [write("WatchRequest", [[*request, 0, True]])] * count
            self._closed.wait()

        def messages() -> Iterator[bytes]:
            try:
                yield from self._channel.stream_stream(path_of("Watch/Watch"))(requests(), **self._options)
            except grpc.RpcError as error:
                raise Refused(error.details()) from None

        stream = messages()
        for _ in range(count):
            next(stream)
        return stream

    def close(self) -> None:
        self._closed.set()
        self._channel.close()


class JsonClient:
    """etcd's JSON over HTTP/1.1. Each request has a connection."""

    def __init__(self, endpoint: str) -> None:
        self._endpoint = endpoint
        self._headers: dict[str, str] = {}

    def log_in(self, user: str) -> None:
        with self._post("Auth/Authenticate", _json("AuthenticateRequest", [user, PASSWORD])) as answer:
            self._headers["Authorization"] = json.load(answer)["token"]

    def encoded(self, method: str, requests: Sequence[Values]) -> Callable[[], int]:
        bodies = [_json(UNARY_CALLS[path_of(method)].request_type, values) for values in requests]

        def send() -> int:
            with ThreadPoolExecutor(JSON_CONNECTIONS) as threads:
                return sum(threads.map(lambda body: self.raw(method, body), bodies))

        return send

    def raw(self, method: str, body: bytes) -> int:
        with self._post(method, body) as answer:
            return sum(map(len, iter(lambda: answer.read(limits.MIB), b"")))

    def watch(self, request: Values, count: int) -> Iterator[bytes]:
        answer = self._post("Watch/Watch", _json("WatchRequest", [[*request, 0, True]]) * count)
        for _ in range(count):
            answer.readline()
        return iter(answer.readline, b"")

    def _post(self, method: str, body: bytes) -> http.client.HTTPResponse:
        path = next(path for path, known in PATHS.items() if known == path_of(method))
        connection = http.client.HTTPConnection(self._endpoint)
        connection.request("POST", f"/v3/{path}", body, self._headers)
        answer = connection.getresponse()
        if answer.status != 200:
            text = answer.read().decode()
            raise Refused(json.loads(text)["message"] if text.startswith("{") else text.strip())
        return answer

    def close(self) -> None:
        pass


def _json(name: str, values: Values) -> bytes:
    def plain(kind: str, value: Any) -> Any:
        if kind not in MESSAGES:
            return base64.b64encode(value).decode() if kind == "bytes" else value
        return {
            field.name: [plain(field.type, item) for item in given] if field.is_repeated else plain(field.type, given)
            for field, given in zip(MESSAGES[kind], value, strict=False)
            if given or (field.is_oneof and given is not None)
        }

    return json.dumps(plain(name, values), separators=(",", ":")).encode()


CLIENTS: dict[str, Callable[[str], BareClient]] = {"coord": NativeClient, "grpc": GrpcClient, "json": JsonClient}
