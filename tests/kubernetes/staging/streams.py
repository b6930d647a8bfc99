"""Stands in for the kubelet's server, to which the API server passes `kubectl logs`, `exec` and `cp`."""

from __future__ import annotations

import json
import ssl
import subprocess
import threading
from contextlib import suppress
from io import FileIO
from typing import Any
from urllib.parse import parse_qs, urlsplit

from websockets import ConnectionClosed, Request, Response
from websockets.sync.server import ServerConnection, serve

from tests.clients.control_plane import ControlPlane

from .pod import Pod

PORT = 10250
_STDIN, _STDOUT, _STDERR, _STATUS, _CLOSE = (bytes([channel]) for channel in (0, 1, 2, 3, 255))


def serve_streams(plane: ControlPlane, pods: dict[tuple[str, str], Pod]) -> None:
    def parsed(request: Request) -> tuple[str, Pod, dict[str, list[str]]]:
        url = urlsplit(request.path)
        _, action, namespace, name, _ = url.path.split("/")
        return action, pods[namespace, name], parse_qs(url.query)

    def answer(connection: ServerConnection, request: Request) -> Response | None:
        action, pod, query = parsed(request)
        if action == "exec":
            return None if pod.container else connection.respond(500, "container not found")
        *_, before, last = 0, *pod.log_starts
        log = pod.log.read_bytes() if pod.log.exists() else b""
        lines = (log[before:last] if "previous" in query else log[last:]).decode().splitlines(keepends=True)
        return connection.respond(200, "".join(lines[-int(query.get("tailLines", [0])[0]) :]))

    def execute(connection: ServerConnection) -> None:
        _, pod, query = parsed(connection.request)
        _execute(connection, pod.container.command(query["command"]), has_input="input" in query)

    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(plane.path("apiserver.crt"), plane.path("apiserver.key"))
    options: Any = {"subprotocols": ["v5.channel.k8s.io"], "process_request": answer, "ping_interval": None}
    serve(execute, plane.address, PORT, ssl=context, **options).serve_forever()


def _execute(connection: ServerConnection, command: list[str], *, has_input: bool) -> None:
    def send(channel: bytes, stream: FileIO) -> None:
        with suppress(ConnectionClosed):
            while data := stream.read(65536):
                connection.send(channel + data)

    def receive() -> None:
        with suppress(ConnectionClosed, BrokenPipeError), process.stdin:
            while has_input and not (message := connection.recv()).startswith(_CLOSE):
                if message.startswith(_STDIN):
                    process.stdin.write(message[1:])

    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
    with subprocess.Popen(command, bufsize=0, **pipes) as process:
        threading.Thread(target=receive, daemon=True).start()
        errors = threading.Thread(target=send, args=(_STDERR, process.stderr), daemon=True)
        errors.start()
        send(_STDOUT, process.stdout)
        errors.join()
    causes = [{"reason": "ExitCode", "message": str(process.returncode % 256)}]
    failure = {"status": "Failure", "reason": "NonZeroExitCode", "details": {"causes": causes}}
    connection.send(_STATUS + json.dumps(failure if process.returncode else {"status": "Success"}).encode())
