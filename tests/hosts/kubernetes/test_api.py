"""The requests to the API server, and which of its refusals a Job waits out."""

import json
import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
import trustme

from coord.command_base.errors import CommandError, NotYetError
from coord.hosts.kubernetes.api import ApiServer, DeniedError


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.asked = self.command, self.path, self.headers["Authorization"], body and json.loads(body)
        self.server.content_type = self.headers["Content-Type"]
        status, answer = self.server.answer
        self.send_response(status)
        self.send_header("Content-Length", str(len(data := json.dumps(answer).encode())))
        self.end_headers()
        self.wfile.write(data)

    do_POST = do_PUT = do_PATCH = do_DELETE = do_GET  # noqa: N815

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def served(tmp_path: Path):
    ca = trustme.CA()
    ca.cert_pem.write_to_path(tmp_path / "ca.crt")
    (tmp_path / "token").write_text("t0ken\n")
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert("127.0.0.1").configure_cert(context)
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield server, ApiServer("127.0.0.1", server.server_port, tmp_path)
        server.shutdown()


def test_secrets_are_read_and_created(served) -> None:
    server, api = served
    server.answer = 200, {"data": {"a": "Yg=="}}
    assert api.secret("n", "s") == {"a": "b"}
    assert server.asked == ("GET", "/api/v1/namespaces/n/secrets/s", "Bearer t0ken", b"")
    server.answer = 201, {}
    api.create_secret("n", "s", {"a": "b"})
    secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "s"}, "type": "Opaque", "data": {"a": "Yg=="}}
    assert server.asked == ("POST", "/api/v1/namespaces/n/secrets", "Bearer t0ken", secret)
    server.answer = 404, {}
    assert api.secret("n", "s") is None
    assert api.get("statefulsets", "n", "s") is None
    assert server.asked[1] == "/apis/apps/v1/namespaces/n/statefulsets/s"


def test_objects_are_patched_and_deleted(served) -> None:
    server, api = served
    server.answer = 202, {}
    api.update_secret("n", "s", {"a": "b"})
    assert (server.asked[3], server.content_type) == ({"data": {"a": "Yg=="}}, "application/merge-patch+json")
    api.delete_pod("n", "p", "u")
    assert (server.asked[3], server.content_type) == ({"preconditions": {"uid": "u"}}, "application/json")
    api.delete_jobs("n", "a!=b")
    assert server.asked[:2] == ("DELETE", "/apis/batch/v1/namespaces/n/jobs?labelSelector=a%21%3Db")


def test_a_stateful_set_is_scaled(served) -> None:
    server, api = served
    server.answer = 200, {}
    api.scale("n", "s", 5)
    scale = {"metadata": {"name": "s"}, "spec": {"replicas": 5}}
    assert server.asked == ("PUT", "/apis/apps/v1/namespaces/n/statefulsets/s/scale", "Bearer t0ken", scale)


@pytest.mark.parametrize(
    ("status", "error"),
    [
        (401, DeniedError),
        (403, DeniedError),
        (429, NotYetError),
        (404, NotYetError),
        (409, NotYetError),
        (422, CommandError),
    ],
)
def test_a_refusal_has_the_words_of_the_server(served, status: int, error) -> None:
    server, api = served
    server.answer = status, {"message": "not now"}
    with pytest.raises(error, match="refused POST /api/v1/namespaces/n/secrets: not now") as raised:
        api.create_secret("n", "s", {})
    assert raised.type is error


def test_a_secret_that_may_not_be_read_does_not_count_as_missing(served) -> None:
    server, api = served
    server.answer = 403, {}
    with pytest.raises(NotYetError, match="refused GET"):
        api.secret("n", "s")


def test_a_server_of_another_ca_gets_no_token(served) -> None:
    server, api = served
    trustme.CA().cert_pem.write_to_path(api.account / "ca.crt")
    with pytest.raises(NotYetError, match="CERTIFICATE_VERIFY_FAILED"):
        api.secret("n", "s")
    assert not hasattr(server, "asked")


def test_the_kubelet_names_the_server() -> None:
    environ = {"KUBERNETES_SERVICE_HOST": "api", "KUBERNETES_SERVICE_PORT": "443"}
    assert ApiServer.of_pod(environ) == ApiServer("api", 443)
    for name in environ:
        with pytest.raises(CommandError, match="only run inside a Job of coord's Helm chart"):
            ApiServer.of_pod({**environ, name: ""})
