"""As much of Consul's HTTP API as a program needs that registers a service, keeps keys and takes a lock."""

from __future__ import annotations

import json
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

from attrs import define

SESSION = "adf4238a-882b-9ddc-4a9d-5b6758e4159e"


@define
class Pair:
    value: bytes
    holder: str = ""


class SmallConsul(HTTPServer):
    """Its services, keys and sessions. It has one session at a time."""

    def __init__(self, address: tuple[str, int]) -> None:
        super().__init__(address, Handler)
        self.services: dict[str, dict[str, Any]] = {}
        self.passing: set[str] = set()
        self.pairs: dict[str, Pair] = {}
        self.sessions: set[str] = set()

    def register(self, service: dict[str, Any]) -> None:
        """A service whose program reports its health is unhealthy until the first report."""
        self.services[service["id"]] = service
        if "checks" not in service:
            self.passing.add(service["id"])

    def healthy(self, name: str) -> list[dict[str, Any]]:
        return [
            {"Service": {"ID": key, "Service": name, "Address": service["address"], "Port": service["port"]}}
            for key, service in self.services.items()
            if service["name"] == name and key in self.passing
        ]

    def put(self, key: str, value: bytes, acquire: str, release: str) -> bool:
        """Put a pair, and take or release its lock. Returns False if that is not possible."""
        holder = self.pairs[key].holder if key in self.pairs else ""
        if acquire and (acquire not in self.sessions or holder not in ("", acquire)):
            return False
        if release and holder != release:
            return False
        self.pairs[key] = Pair(value, "" if release else acquire or holder)
        return True


class Handler(BaseHTTPRequestHandler):
    server: SmallConsul

    def do_PUT(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        address = urlsplit(self.path)
        options = {name: values[0] for name, values in parse_qs(address.query).items()}
        match address.path.split("/")[2:]:
            case ["agent", "service", "register"]:
                self.server.register(json.loads(body))
                self.answer()
            case ["agent", "service", "deregister", service]:
                del self.server.services[service]
                self.answer()
            case ["agent", "check", "pass", check]:
                self.server.passing.add(check.removeprefix("service:"))
                self.answer()
            case ["session", "create"]:
                self.server.sessions.add(SESSION)
                self.answer({"ID": SESSION})
            case ["session", "destroy", session]:
                self.server.sessions.remove(session)
                self.answer(True)
            case ["kv", *key]:
                held = options.get("acquire", ""), options.get("release", "")
                self.answer(self.server.put("/".join(key), body, *held))
            case _:
                self.send_error(404)

    def do_GET(self) -> None:
        match urlsplit(self.path).path.split("/")[2:]:
            case ["health", "service", name]:
                self.answer(self.server.healthy(name))
            case ["kv", *key] if (name := "/".join(key)) in self.server.pairs:
                self.answer([{"Key": name, "Value": b64encode(self.server.pairs[name].value).decode()}])
            case _:
                self.send_error(404)

    def answer(self, answer: object = None) -> None:
        body = b"" if answer is None else json.dumps(answer).encode()
        self.send_response(200)
        self.send_header("X-Consul-Index", "1")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        """Write nothing to the output of the tests."""
