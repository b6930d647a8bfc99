"""Three APIs of a cluster, with the same methods: coord's client, gRPC by grpcio, and JSON by `http.client`.

Requests and results have the form of coord.cddl, which the checkers read. An `ApiError` says that nothing was done,
unless it is an `OutcomeUnknown`.
"""

from __future__ import annotations

import base64
import http.client
import json
import random
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import grpc

import coord
from coord.client.requests import Request
from coord.errors import ApiError, ConnectionFailed, OutcomeUnknown, Unauthenticated, Unavailable
from coord.etcd.encoding import protobuf
from coord.etcd.encoding.schema import ENUMS, MESSAGES
from coord.etcd.json_paths import PATHS
from coord.protocol.ops import Method, Op
from coord.testing.checks.history import WatchEvents, WatchProgress, WatchRecord
from simulators.nodes.workloads.etcd_connection import CALLS, CODES, request_of, result_of, watch_items_of
from tests.integration.processes import ProcessCluster

TIMEOUT_S = 3.0
WATCH_S = 5.0
"""etcd's clients then watch at another node."""
PASSWORD = "the password of all but root"
UNAUTHENTICATED = 16
Message = list[Any]


class NativeApi:
    """coord's client. It repeats calls, and resumes watches, by itself."""

    name = "coord"

    def __init__(self, cluster: ProcessCluster, user: str, randomness: random.Random) -> None:
        endpoints = [node.endpoint for node in randomness.sample(list(cluster.nodes.values()), len(cluster.nodes))]
        access = cluster.access if user == "root" else cluster.access | {"user": user, "password": PASSWORD}
        self.client = coord.connect_sync(",".join(endpoints), timeout=2 * TIMEOUT_S, **access)

    def ask(self, code: int, arguments: Message) -> tuple[int, Any]:
        """Return the revision and the result of a write, a range or a keep-alive."""
        is_write = code not in (Method.RANGE, Method.LEASE_KEEP_ALIVE)
        try:
            return self.client._driver.send(
                Request(code, arguments, lambda at, result: (at.revision, result), is_write=is_write), None
            )
        except ConnectionFailed as error:
            raise Unavailable(str(error)) from None

    def watch(self, record: WatchRecord, is_over: Callable[[], bool]) -> None:
        """Record what a watch receives, until it ends or `is_over`."""
        with self.client.watch(
            record.key, range_end=record.range_end, since=record.requested_start, prev_kv=True
        ) as watch:
            record.start = record.requested_start
            while not is_over():
                try:
                    batch = watch.next(0.5)
                except TimeoutError:
                    continue
                events = [[int(one.type), list(one.kv), one.prev_kv and list(one.prev_kv)] for one in batch.events]
                record.received.append(WatchEvents(batch.revision, events) if events else WatchProgress(batch.revision))

    def close(self) -> None:
        self.client.close()


class EtcdApi:
    """A client of etcd. It repeats nothing, and goes to any node after a failure."""

    name: str

    def __init__(self, cluster: ProcessCluster, user: str, randomness: random.Random) -> None:
        self._endpoints = [node.endpoint for node in cluster.nodes.values()]
        self._files = cluster.credentials[:3]
        self._user = user
        self._randomness = randomness
        self._token = ""
        self._links: dict[str, Any] = {}
        self.move()

    def move(self) -> None:
        self._endpoint = self._randomness.choice(self._endpoints)

    def ask(self, code: int, arguments: Message) -> tuple[int, Any]:
        """See `NativeApi.ask`."""
        if code == Method.LEASE_KEEP_ALIVE:
            header, *renewed = self.call("etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAlive", *arguments[0])
            return header[2], [renewed]
        method, name = CALLS[Op(code)]
        answer = self.call(f"etcdserverpb.{method}", name, *request_of(code, arguments))
        return answer[0][2], result_of(code, answer)

    def call(self, method: str, name: str, *fields: Any, timeout_s: float = TIMEOUT_S) -> Message:
        """Return the answer. The messages are `name` with `Request` and `Response`."""
        with self._calling():
            return self._unary(f"/{method}", name, list(fields), timeout_s)

    def watch(self, record: WatchRecord, is_over: Callable[[], bool]) -> None:
        """See `NativeApi.watch`."""
        request = [[record.key, record.range_end, record.requested_start, False, [], True]]
        with self._calling(), closing(self._stream("/etcdserverpb.Watch/Watch", "Watch", request)) as answers:
            for answer in answers:
                _, _, is_created, is_cancelled, _, reason, *_ = answer
                if is_created and is_cancelled:
                    raise Unauthenticated(reason)
                if is_created:
                    record.start = record.requested_start
                else:
                    record.received += watch_items_of(answer)
                if is_cancelled or is_over():
                    break
        self.move()

    @contextmanager
    def _calling(self) -> Iterator[None]:
        try:
            if not self._token:
                self._log_in()
            yield
        except ApiError as error:
            if error.code == CODES[UNAUTHENTICATED]:
                self._token = ""
            elif isinstance(error, Unavailable | OutcomeUnknown):
                self.move()
            raise

    def _log_in(self) -> None:
        try:
            login = "/etcdserverpb.Auth/Authenticate", "Authenticate", [self._user, PASSWORD], TIMEOUT_S
            _, self._token = self._unary(*login)
        except OutcomeUnknown as error:
            raise Unavailable(f"no login: {error.text}") from None

    def _unary(self, path: str, name: str, fields: Message, timeout_s: float) -> Message:
        raise NotImplementedError

    def _stream(self, path: str, name: str, fields: Message) -> Any:
        raise NotImplementedError

    def close(self) -> None:
        for link in self._links.values():
            link.close()


def _error(status: int, text: str) -> ApiError:
    return ApiError(text, code=CODES[status]) if status in CODES else OutcomeUnknown(text)


class GrpcApi(EtcdApi):
    name = "grpc"

    def _channel(self) -> grpc.Channel:
        if self._endpoint not in self._links:
            ca, certificate, key = (Path(file).read_bytes() for file in self._files)
            options = [("grpc.max_reconnect_backoff_ms", 1_000), ("grpc.use_local_subchannel_pool", 1)]
            credentials = grpc.ssl_channel_credentials(ca, key, certificate)
            self._links[self._endpoint] = grpc.secure_channel(self._endpoint, credentials, options)
        return self._links[self._endpoint]

    def _options(self, timeout_s: float) -> dict[str, Any]:
        return {"timeout": timeout_s, "metadata": [("token", self._token)] if self._token else []}

    def _unary(self, path: str, name: str, fields: Message, timeout_s: float) -> Message:
        request = protobuf.write(f"{name}Request", fields)
        try:
            answer = self._channel().unary_unary(path)(request, **self._options(timeout_s))
        except grpc.RpcError as error:
            raise _error(error.code().value[0], error.details()) from None
        return protobuf.read(f"{name}Response", answer)

    def _stream(self, path: str, name: str, fields: Message) -> Iterator[Message]:
        ended = threading.Event()

        def requests() -> Iterator[bytes]:
            yield protobuf.write(f"{name}Request", fields)
            ended.wait()

        call = self._channel().stream_stream(path)(requests(), **self._options(WATCH_S))
        try:
            yield from (protobuf.read(f"{name}Response", answer) for answer in call)
        except grpc.RpcError as error:
            raise _error(error.code().value[0], error.details()) from None
        finally:
            call.cancel()
            ended.set()


class JsonApi(EtcdApi):
    name = "json"

    def _unary(self, path: str, name: str, fields: Message, timeout_s: float) -> Message:
        with self._post(path, name, fields, timeout_s) as answer:
            return _answer(name, answer.read())

    def _stream(self, path: str, name: str, fields: Message) -> Iterator[Message]:
        with self._post(path, name, fields, WATCH_S) as answer:
            # A line without its end is what a killed node leaves.
            yield from (_answer(name, line) for line in answer if line.endswith(b"\n"))

    @contextmanager
    def _post(self, path: str, name: str, fields: Message, timeout_s: float) -> Iterator[http.client.HTTPResponse]:
        """The connection is kept only after a whole answer without an error."""
        link = self._links.pop(self._endpoint, None) or self._dial()
        route = next(route for route, method in PATHS.items() if method == path)
        body = json.dumps(_to_json(f"{name}Request", fields))
        try:
            try:
                if link.sock is None:
                    link.connect()
            except OSError as error:
                raise Unavailable(f"no connection: {error}") from None
            link.sock.settimeout(timeout_s)
            link.request("POST", f"/v3/{route}", body, {"Authorization": self._token} if self._token else {})
            with link.getresponse() as answer:
                yield answer
            self._links[self._endpoint], link = link, None
        except (OSError, http.client.HTTPException) as error:
            raise OutcomeUnknown(repr(error)) from None
        finally:
            if link is not None:
                link.close()

    def _dial(self) -> http.client.HTTPSConnection:
        ca, certificate, key = self._files
        context = ssl.create_default_context(cafile=ca)
        context.load_cert_chain(certificate, key)
        return http.client.HTTPSConnection(self._endpoint, timeout=TIMEOUT_S, context=context)


def _answer(name: str, data: bytes) -> Message:
    if not data:
        raise OutcomeUnknown("the stream has ended without a message")
    given = json.loads(data)
    if "error" in given or "code" in given:
        status = given["error"] if type(given.get("error")) is dict else given
        raise _error(status.get("grpc_code", status.get("code")), status["message"])
    return _from_json(f"{name}Response", given.get("result", given))


def _to_json(kind: str, value: Any) -> Any:
    if kind not in MESSAGES:
        return base64.b64encode(value).decode() if kind == "bytes" else value
    return {
        field.name: [_to_json(field.type, one) for one in given] if field.is_repeated else _to_json(field.type, given)
        for field, given in zip(MESSAGES[kind], value, strict=False)
        if given is not None
    }


def _from_json(kind: str, value: Any) -> Any:
    """`value` is None for a field that was left out."""
    if kind in MESSAGES:
        return None if value is None else [
            [_from_json(field.type, one) for one in value.get(field.name, ())] if field.is_repeated
            else _from_json(field.type, value.get(field.name))
            for field in MESSAGES[kind]
        ]  # fmt: skip
    if kind in ENUMS:
        return ENUMS[kind].index(value) if value else 0
    if kind == "bytes":
        return base64.b64decode(value or "")
    return {"string": value or "", "bool": bool(value)}[kind] if kind in ("string", "bool") else int(value or 0)


Api = NativeApi | EtcdApi
APIS = (NativeApi, GrpcApi, JsonApi)
