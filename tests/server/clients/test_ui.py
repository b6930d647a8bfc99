"""The page's files, its origin, and `--ui`, on a listener with real sockets."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest
import trio
import trio_websocket

import coord
from coord.codec import decode, encode
from coord.config import Url, load
from coord.config.etcd.sources import parse_flags
from coord.config.etcd.translate import load_etcd
from coord.errors import ConfigError
from coord.observe.log import RecordingLog
from coord.observe.metrics import Metrics
from coord.protocol.ops import Method
from coord.protocol.requests import CLUSTER_CHANGES
from coord.server.clients.client_listener import ClientListener
from coord.server.clients.ui import READING
from tests.server.fake_node import FakeNode, connected_clients, get, put

FILES = Path(coord.__file__).parent / "ui"
BROWSER = "text/html,application/xhtml+xml,*/*;q=0.8"
UPGRADE = {
    "Upgrade": "websocket",
    "Connection": "Upgrade",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
    "Sec-WebSocket-Protocol": "coord.v1",
}


def serve(visit: Any, **settings: Any) -> Any:
    """Return what `visit(port, node)` returns, while a listener with these settings serves."""

    async def main() -> Any:
        node = FakeNode()
        listener = ClientListener(node, RecordingLog(), Metrics(), connected=connected_clients(), **settings)
        [url] = listener.listen([Url("127.0.0.1", 0)])
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                await nursery.start(listener.serve)
                found = await visit(url.port, node)
                nursery.cancel_scope.cancel()
        return found

    return trio.run(main)


def ask(line: str, headers: dict[str, str] | None = None, **settings: Any) -> tuple[int, dict[str, str], bytes]:
    """Return the status, headers and body of the answer to one request."""
    fields = "".join(f"{name}: {value}\r\n" for name, value in {"Host": "localhost:7379", **(headers or {})}.items())

    async def visit(port: int, _: FakeNode) -> tuple[int, dict[str, str], bytes]:
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
            await stream.send_all(f"{line} HTTP/1.1\r\n{fields}\r\n".encode())
            data = b""
            while b"\r\n\r\n" not in data:
                data += await stream.receive_some()
            head, _, body = data.partition(b"\r\n\r\n")
            first, *lines = head.decode().split("\r\n")
            answered = dict(one.split(": ", 1) for one in lines)
            while len(body) < int(answered.get("Content-Length", 0)):
                body += await stream.receive_some()
            return int(first.split()[1]), answered, body

    return serve(visit, **settings)


def test_every_file_is_served_with_its_type_and_a_strict_policy() -> None:
    types = {".html": "text/html", ".js": "text/javascript", ".css": "text/css", ".svg": "image/svg+xml"}
    for file in sorted(path for path in FILES.rglob("*") if path.is_file()):
        status, headers, body = ask(f"GET /ui/{file.relative_to(FILES)}")
        assert (status, body) == (200, file.read_bytes()), file
        assert headers["Content-Type"].startswith(types[file.suffix])
        assert (headers["X-Content-Type-Options"], headers["X-Frame-Options"]) == ("nosniff", "DENY")
        policy = dict(rule.split(" ", 1) for rule in headers["Content-Security-Policy"].split("; "))
        assert set(policy.values()) == {"'none'", "'self'", "'script'"}
        assert policy["default-src"] == policy["frame-ancestors"] == policy["form-action"] == "'none'"
        assert (policy["require-trusted-types-for"], policy["trusted-types"]) == ("'script'", "'none'")


def test_the_page_names_only_files_that_are_there() -> None:
    for file in sorted([*FILES.rglob("*.js"), FILES / "index.html"]):
        for name in re.findall(r'(?:} from |\bsrc=|<link [^>]*href=)"([^"]+)"', file.read_text(encoding="utf-8")):
            path = file.parent / name
            assert path.is_file(), (file, name)


@pytest.mark.parametrize("path", ["/ui", "/ui/", "/ui?x=1"])
@pytest.mark.parametrize("mode", ["on", "read-only"])
def test_the_page_knows_its_mode(path: str, mode: str) -> None:
    status, _, body = ask(f"GET {path}", ui=mode)
    assert status == 200
    assert f'data-ui="{mode}"'.encode() in body


@pytest.mark.parametrize("path", ["/ui/none.js", "/ui/../limits.py", "/ui/%2e%2e/limits.py", "/ui//index.html", "/uix"])
def test_nothing_but_the_page_is_served(path: str) -> None:
    assert ask(f"GET {path}")[0] == 404


def test_only_browsers_are_led_to_the_page() -> None:
    status, headers, _ = ask("GET /", {"Accept": BROWSER})
    assert (status, headers["Location"]) == (302, "./ui")
    assert ask("GET /")[0] == ask("GET /", {"Accept": "*/*"})[0] == 426
    assert ask("GET /", {"Accept": BROWSER, **UPGRADE})[0] == 101
    assert ask("POST /", {"Accept": BROWSER})[0] == ask("POST /ui")[0] == 405


def test_off_is_as_if_there_were_no_page() -> None:
    status, _, body = ask("GET /ui", ui="off")
    assert (status, body) == (404, b"this node serves no page: see --ui\n")
    assert ask("GET /ui/coord.js", ui="off")[0] == 404
    assert ask("GET /", {"Accept": BROWSER}, ui="off")[0] == 426
    assert ask("GET /", {"Origin": "http://localhost:7379", **UPGRADE}, ui="off")[0] == 403


@pytest.mark.parametrize(
    ("host", "origin", "hosts", "status"),
    [
        ("localhost:7379", "http://localhost:7379", (), 101),
        ("LocalHost:7379", "http://localhost:7379", (), 101),
        ("[::1]:7379", "http://[::1]:7379", (), 101),
        ("localhost:80", "http://localhost", (), 101),
        ("n1.example:7379", "http://n1.example:7379", ("n1.example",), 101),
        ("n1.example:7379", "http://n1.example:7379", ("*", "n1.example"), 101),
        ("localhost:7379", "http://localhost:8080", (), 403),
        ("localhost:7379", "http://localhost", (), 403),
        ("localhost:7379", "https://localhost:7379", (), 403),
        ("localhost:7379", "http://127.0.0.1:7379", (), 403),
        ("localhost:7379", "http://localhost:7379.other.example", (), 403),
        ("localhost:7379", "null", (), 403),
        ("localhost:7379", "", (), 403),
        # A foreign name that was rebound to this address has an origin equal to its host.
        ("other.example:7379", "http://other.example:7379", (), 403),
        ("other.example:7379", "http://other.example:7379", ("*",), 403),
    ],
)
def test_the_own_origin_is_a_known_host_with_its_scheme_and_port(
    host: str, origin: str, hosts: tuple[str, ...], status: int
) -> None:
    assert ask("GET /", {"Host": host, "Origin": origin, **UPGRADE}, hosts=hosts)[0] == status


@pytest.mark.parametrize("headers", [{"Host": "other.example"}, {"Origin": "http://other.example"}])
def test_foreigners_get_no_file(headers: dict[str, str]) -> None:
    assert ask("GET /ui", headers)[0] == 403


def outcomes(origin: str, messages: list[bytes], **settings: Any) -> tuple[list[str], FakeNode]:
    """Return "ok" or the error for each message of a page with this origin, and the node."""

    async def visit(port: int, node: FakeNode) -> tuple[list[str], FakeNode]:
        headers = [(b"Origin", origin.format(port=port).encode())] if origin else []
        found = []
        async with await trio.open_tcp_stream("127.0.0.1", port) as stream, trio.open_nursery() as nursery:
            link = await trio_websocket.wrap_client_stream(
                nursery, stream, f"127.0.0.1:{port}", "/", subprotocols=["coord.v1"], extra_headers=headers
            )
            await link.get_message()
            for message in messages:
                await link.send_message(message)
                [reply] = decode(await link.get_message())[5]
                found.append("ok" if len(reply) == 3 else ": ".join(reply[3][:2]))
            nursery.cancel_scope.cancel()
        return found, node

    return serve(visit, **settings)


DENIED = "PermissionDenied: coord: this node's web UI is read-only: to allow changes, start the node with --ui on"


@pytest.mark.parametrize(
    ("origin", "origins"),
    [("http://127.0.0.1:{port}", ()), ("http://127.0.0.1:{port}", ("*",)), ("https://127.0.0.1:{port}", ("*",))],
)
def test_the_node_refuses_each_change_of_a_read_only_page(origin: str, origins: tuple[str, ...]) -> None:
    changes = [encode([1, [[1, int(method), 0, []]]]) for method in Method if method not in READING]
    found, node = outcomes(origin, [get(b"k"), put(b"k", b"v"), *changes], ui="read-only", origins=origins)
    assert found == ["ok", *[DENIED] * (1 + len(changes))]
    assert not node.data
    assert READING.isdisjoint({*CLUSTER_CHANGES, Method.LEASE_KEEP_ALIVE})


@pytest.mark.parametrize(
    ("mode", "origin"), [("on", "http://127.0.0.1:{port}"), ("read-only", ""), ("read-only", "http://app.example")]
)
def test_others_still_write(mode: str, origin: str) -> None:
    found, node = outcomes(origin, [put(b"k", b"v")], ui=mode, origins=("http://app.example",))
    assert (found, list(node.data)) == (["ok"], [b"k"])


def test_a_read_only_page_cannot_write_by_json() -> None:
    own = {"Origin": "http://localhost:7379"}
    status, _, body = ask("POST /v3/kv/put", own, ui="read-only")
    assert (status, b"--ui" in body) == (403, True)
    assert ask("OPTIONS /v3/kv/put", own, ui="on")[0] == 200


def test_the_page_is_on_by_default_and_read_only_in_place_of_etcd() -> None:
    assert load({}, {}, str).ui == "on"
    assert load_etcd(parse_flags([]), {}, str)[0].ui == "read-only"
    assert load_etcd(parse_flags(["--ui=on"]), {}, str)[0].ui == "on"
    assert load_etcd(parse_flags([]), {"COORD_UI": "off"}, str)[0].ui == "off"
    with pytest.raises(ConfigError, match="read-only"):
        load({"ui": "readonly"}, {}, str)


def test_a_read_only_page_may_ask_all_that_its_views_need() -> None:
    source = (FILES / "page" / "methods.js").read_text(encoding="utf-8")
    numbers = {name: int(number) for name, number in re.findall(r"\b([A-Z_]+) = (\d+)", source)}
    assert len(numbers) > 5
    assert numbers.items() <= {Method(code).name: code for code in READING}.items()


@pytest.mark.parametrize("ui", ["read-only", "off"])
@pytest.mark.parametrize(
    ("host", "origin", "status"),
    [
        ("any.example:2379", None, 101),
        ("localhost:2379", "http://localhost:2379", 101),
        ("192.0.2.1:2379", "http://192.0.2.1:2379", 101),
        ("[::1]:2379", "http://[::1]:2379", 101),
        ("192.0.2.1:2379", "http://n1.example:2379", 101),
        ("n1.example", "https://n1.example", 101),
        ("n1.example", "http://n1.example", 101),
        ("localhost:2379", "http://localhost:8080", 403),
        ("localhost:2379", "http://localhost", 403),
        ("[::1]:2379", "http://[::1]:8080", 403),
        ("localhost:2379", "http://192.0.2.1:2379", 403),
        ("localhost:2379", "http://other.example:2379", 403),
        ("other.example:2379", "http://other.example:2379", 403),
        ("localhost:2379", "ftp://localhost:2379", 403),
        ("localhost:2379", "null", 403),
    ],
)
def test_coord_etcd_takes_a_websocket_of_the_api_whose_origin_names_the_node(
    host: str, origin: str | None, status: int, ui: str
) -> None:
    headers = {"Host": host, **UPGRADE} | ({"Origin": origin} if origin else {})
    settings = {"hosts": ("*", "n1.example"), "ui": ui, "lets_own_websockets_call": True}
    assert ask("GET /v3/watch", headers, **settings)[0] == status


def test_only_websockets_of_the_api_under_coord_etcd_pass_by_their_origin() -> None:
    own = {"Origin": "http://localhost:7379"}
    assert ask("GET /v3/watch", own | UPGRADE, ui="read-only")[0] == 403
    assert ask("POST /v3/kv/put", own, ui="read-only", lets_own_websockets_call=True)[0] == 403
    assert ask("GET /", own | UPGRADE, ui="off", lets_own_websockets_call=True)[0] == 403
