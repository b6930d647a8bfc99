"""A small server of S3's protocol on loopback, for the faults that a real server does not show on demand."""

from __future__ import annotations

import os
import re
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import sha256
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, unquote, urlsplit

import pytest
from attrs import define, field

Answer = tuple[int, bytes, dict[str, str]]
Fault = Callable[[Callable[[], Answer]], Answer | None]
"""Takes the place of one request, which it may still carry out. If it returns None, the client gets no answer."""


def refusal(status: int, code: str, message: str = "") -> Answer:
    return status, f"<Error><Code>{code}</Code><Message>{message}</Message></Error>".encode(), {}


def _tag(data: bytes) -> str:
    return f'"{sha256(data).hexdigest()}"'


@define
class FakeS3:
    """The bucket `vault`. `faults` has, for each kind of request, what happens to the next ones."""

    objects: dict[str, bytes] = field(factory=dict)
    faults: dict[str, list[Fault]] = field(factory=dict)
    seen: list[str] = field(factory=list)
    _parts: dict[str, dict[int, bytes]] = field(factory=dict)

    def handle(self, method: str, path: str, span: str, body: bytes) -> Answer | None:
        url = urlsplit(path)
        key = unquote(url.path).removeprefix("/vault").removeprefix("/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        kinds = {"list-type": "list", "delete": "delete", "uploads": "begin", "partNumber": "part"}
        kinds["uploadId"] = "complete" if method == "POST" else "abort"
        kind = next((kind for name, kind in kinds.items() if name in query), method.lower())
        self.seen.append(kind)
        fault = self.faults[kind].pop(0) if self.faults.get(kind) else lambda answer: answer()
        return fault(lambda: self._answer(kind, key, query, span, body))

    def _answer(self, kind: str, key: str, query: dict[str, str], span: str, body: bytes) -> Answer:
        if kind == "list":
            rows = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(data)}</Size>"
                "<LastModified>2027-01-01T00:00:00Z</LastModified></Contents>"
                for name, data in sorted(self.objects.items())
                if name.startswith(query.get("prefix", ""))
            )
            return 200, f"<ListBucketResult>{rows}</ListBucketResult>".encode(), {}
        if kind == "delete":
            (name,) = re.findall("<Key>(.*?)</Key>", body.decode())
            self.objects.pop(name, None)
            return 200, f"<DeleteResult><Deleted><Key>{name}</Key></Deleted></DeleteResult>".encode(), {}
        if kind in ("head", "get"):
            return self._read(key, span)
        if kind == "begin":
            self._parts[key] = {}
            return 200, b"<Result><UploadId>1</UploadId></Result>", {}
        if kind == "put":
            self.objects[key] = body
        elif key not in self._parts:
            return refusal(404, "NoSuchUpload")
        elif kind == "part":
            self._parts[key][int(query["partNumber"])] = body
        elif kind == "complete":
            self.objects[key] = b"".join(part for _, part in sorted(self._parts.pop(key).items()))
        return 200, b"<Result><ETag>1</ETag></Result>", {"ETag": _tag(body)}

    def _read(self, key: str, span: str) -> Answer:
        if (data := self.objects.get(key)) is None:
            return refusal(404, "NoSuchKey")
        headers = {"ETag": _tag(data), "Last-Modified": "Fri, 01 Jan 2027 00:00:00 GMT"}
        if not span:
            return 200, data, headers
        first, last = map(int, re.findall(r"\d+", span))
        return 206, data[first : last + 1], headers | {"Content-Range": f"bytes {first}-{last}/{len(data)}"}


@contextmanager
def fake_s3(monkeypatch: pytest.MonkeyPatch, tls: ssl.SSLContext | None = None) -> Iterator[FakeS3]:
    """Run a server with an empty bucket, and name it in the environment instead of any storage of this machine."""
    bucket = FakeS3()

    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def answer(self) -> None:
            sent = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            if answer := bucket.handle(self.command, self.path, self.headers.get("Range", ""), sent):
                status, body, headers = answer
                self.send_response(status)
                for name, value in ({"Content-Length": str(len(body))} | headers).items():
                    self.send_header(name, value)
                self.end_headers()
                self.wfile.write(b"" if self.command == "HEAD" else body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = answer  # noqa: N815

        def log_message(self, *_: object) -> None:
            pass

    class Server(ThreadingHTTPServer):
        def handle_error(self, *_: object) -> None:
            pass

    with Server(("127.0.0.1", 0), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        for name in [name for name in os.environ if re.search(r"(?i)^AWS_|^COORD_|_PROXY$|^SSL_CERT_FILE", name)]:
            monkeypatch.delenv(name)
        monkeypatch.setenv("AWS_ENDPOINT_URL", f"{'https' if tls else 'http'}://127.0.0.1:{server.server_port}")
        monkeypatch.setenv("AWS_ACCESS_KEY_ID", "id")
        monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "SECRET")
        thread = threading.Thread(target=server.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield bucket
        finally:
            server.shutdown()
            thread.join()
