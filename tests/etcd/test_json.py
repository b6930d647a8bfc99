"""etcd's JSON gateway, called over HTTP as its users do."""

from __future__ import annotations

import http.client
import json
import re
import socket
from base64 import b64encode
from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.cluster import NodeProcess

Answer = tuple[int, dict[str, Any]]


def b64(text: str) -> str:
    return b64encode(text.encode()).decode()


class Http(http.client.HTTPConnection):
    """A connection that stays open for several calls."""

    def ask(self, path: str, body: object = None, method: str = "POST", **headers: str) -> Answer:
        data = body if isinstance(body, str) else json.dumps({} if body is None else body)
        self.request(method, path, data, headers)
        response = self.getresponse()
        answer = response.read()
        assert response.getheader("Content-Type") == "application/json", answer
        return response.status, json.loads(answer)


@pytest.fixture
def web(node: NodeProcess) -> Iterator[Http]:
    host, _, port = node.endpoint.rpartition(":")
    connection = Http(host, int(port), timeout=30)
    yield connection
    connection.close()


def put(web: Http, key: str, value: str) -> int:
    status, answer = web.ask("/v3/kv/put", {"key": b64(key), "value": b64(value)})
    assert status == 200
    return int(answer["header"]["revision"])


@pytest.mark.slow
def test_the_examples_of_etcd_s_guide(web: Http) -> None:
    revision = put(web, "foo", "bar")
    status, answer = web.ask("/v3/kv/range", {"key": b64("foo")})
    assert status == 200
    header = answer["header"]
    assert {name: type(value) for name, value in header.items()} == dict.fromkeys(header, str)
    pair = {
        "key": "Zm9v",
        "create_revision": str(revision),
        "mod_revision": str(revision),
        "version": "1",
        "value": "YmFy",
    }
    assert (answer["kvs"], answer["count"]) == ([pair], "1")
    assert web.ask("/v3/kv/range", {"key": b64("foo"), "range_end": b64("fop")})[1]["kvs"] == [pair]
    txn = {
        "compare": [{"target": "CREATE", "key": "Zm9v", "createRevision": str(revision)}],
        "success": [{"requestPut": {"key": "Zm9v", "value": b64("2")}}],
    }
    _, answer = web.ask("/v3/kv/txn", txn)
    assert answer["succeeded"] is True
    assert answer["responses"] == [{"response_put": {"header": {"revision": str(revision + 1)}}}]
    assert web.ask("/v3/kv/deleterange", {"key": "Zm9v", "prev_kv": True})[1]["deleted"] == "1"


@pytest.mark.slow
def test_defaults_are_left_out_and_unknown_fields_are_ignored(web: Http) -> None:
    status, answer = web.ask("/v3/kv/range", {"key": b64("absent"), "later": {"a": 1}, "limit": None})
    assert (status, list(answer)) == (200, ["header"])


@pytest.mark.parametrize("prefix", ["/v3", "/v3beta", "/v3alpha"])
def test_the_path_prefixes_of_older_clients_work(web: Http, prefix: str) -> None:
    assert web.ask(f"{prefix}/maintenance/status")[0] == 200


def test_patroni_accepts_the_cluster(web: Http) -> None:
    web.request("GET", "/version")
    versions = json.loads(web.getresponse().read())
    for name in ("etcdserver", "etcdcluster"):
        assert tuple(map(int, versions[name].split("."))) >= (3, 4), "below it asks for /v3beta"
    _, answer = web.ask("/v3/cluster/member/list")
    assert answer["members"][0]["clientURLs"]
    status, answer = web.ask("/v3/auth/authenticate", {"name": "root", "password": "x"})
    assert (status, answer["code"]) == (400, 9)
    assert answer["error"] == answer["message"] == "etcdserver: authentication is not enabled"


def test_a_lease_is_granted_renewed_and_gone(web: Http) -> None:
    _, granted = web.ask("/v3/lease/grant", {"TTL": 30})
    renewal = {"ID": granted["ID"]}
    assert web.ask("/v3/lease/keepalive", renewal)[1]["result"]["TTL"] == "30"
    web.ask("/v3/kv/put", {"key": b64("leased"), "lease": granted["ID"]})
    assert web.ask("/v3/kv/range", {"key": b64("leased")})[1]["kvs"][0]["lease"] == granted["ID"]
    assert web.ask("/v3/lease/revoke", renewal)[0] == 200
    assert "TTL" not in web.ask("/v3/lease/keepalive", renewal)[1]["result"]


def test_several_renewals_in_one_body_are_answered_in_order(web: Http) -> None:
    first, second = (web.ask("/v3/lease/grant", {"TTL": ttl})[1]["ID"] for ttl in (20, 40))
    web.request("POST", "/v3/lease/keepalive", f'{{"ID":"{first}"}} \n {{"ID":"{second}"}}')
    lines = web.getresponse().read().splitlines()
    assert [json.loads(line)["result"]["TTL"] for line in lines] == ["20", "40"]


def test_a_watch_streams_line_by_line_after_its_request(web: Http, node: NodeProcess) -> None:
    create = {"create_request": {"key": b64("seen/"), "range_end": b64("seen0"), "filters": []}}
    web.request("POST", "/v3/watch", json.dumps(create))
    response = web.getresponse()
    assert response.getheader("Transfer-Encoding") == "chunked"
    assert json.loads(response.readline())["result"]["created"] is True
    other = Http(web.host, web.port, timeout=30)
    for value in ("1", "2"):
        revision = put(other, "seen/key", value)
        event = json.loads(response.readline())["result"]["events"][0]
        assert event["kv"]["mod_revision"] == str(revision)
    other.ask("/v3/kv/deleterange", {"key": b64("seen/key")})
    assert json.loads(response.readline())["result"]["events"][0]["type"] == "DELETE"
    other.close()


def test_names_are_locked_and_leaders_elected_and_observed(web: Http) -> None:
    _, lock = web.ask("/v3/lock/lock", {"name": b64("json")})
    assert web.ask("/v3/lock/unlock", {"key": lock["key"]})[0] == 200
    _, elected = web.ask("/v3/election/campaign", {"name": b64("json/vote"), "value": b64("me")})
    web.request("POST", "/v3/election/observe", json.dumps({"name": b64("json/vote")}))
    received = json.loads(web.getresponse().readline())["result"]["kv"]
    assert (received["key"], received["value"]) == (elected["leader"]["key"], b64("me"))


@pytest.mark.parametrize(
    ("path", "body", "status", "code", "text"),
    [
        ("/v3/kv/range", {}, 400, 3, "etcdserver: key is not provided"),
        ("/v3/kv/range", "{", 400, 3, "the message is not valid JSON"),
        ("/v3/kv/range", [], 400, 3, "a RangeRequest must be a JSON object, not []"),
        ("/v3/kv/range", {"key": "*"}, 400, 3, "key must be base64-encoded, not '*'"),
        (
            "/v3/kv/range",
            {"key": "YQ", "limit": "many"},
            400,
            3,
            "limit must be a whole number of type int64, not 'many'",
        ),
        ("/v3/kv/range", {"key": "YQ", "sort_order": "UP"}, 400, 3, "must be one of NONE, ASCEND, DESCEND, not 'UP'"),
        ("/v3/kv/range", {"key": "YQ", "keys_only": 1}, 400, 3, "keys_only must be true or false, not 1"),
        ("/v3/kv/txn", {"compare": {}}, 400, 3, "compare must be an array, not {}"),
        ("/v3/lease/revoke", {"ID": 7}, 404, 5, "etcdserver: requested lease not found"),
        ("/v3/lease/keepalive", {"ID": []}, 400, 3, "ID must be a whole number"),
        ("/v3/kv/rang", {}, 404, 5, "Not Found"),
    ],
)
def test_a_bad_request_gets_an_error_and_the_connection_stays_open(
    web: Http, path: str, body: object, status: int, code: int, text: str
) -> None:
    received, answer = web.ask(path, body)
    assert (received, answer["code"]) == (status, code)
    assert text in answer["message"]
    sock = web.sock
    assert web.ask("/v3/lease/leases")[0] == 200
    assert web.sock is sock


def test_calls_must_use_the_post_method(web: Http) -> None:
    assert web.ask("/v3/kv/range", method="GET") == (
        501,
        {"error": "Method Not Allowed", "code": 12, "message": "Method Not Allowed"},
    )


def test_a_body_that_is_too_large_is_refused(web: Http) -> None:
    status, answer = web.ask("/v3/kv/put", {"key": b64("k"), "value": "A" * 3_000_000})
    assert (status, answer["code"]) == (429, 8)


def exchange(web: Http, data: bytes) -> bytes:
    """Send bytes, and return everything that the node sends until it closes the connection."""
    with socket.create_connection((web.host, web.port), timeout=30) as sock:
        sock.sendall(data)
        return b"".join(iter(lambda: sock.recv(65536), b""))


def request(path: str, body: bytes, *headers: str) -> bytes:
    lines = (f"POST {path} HTTP/1.1", "Host: localhost", f"Content-Length: {len(body)}", *headers, "", "")
    return "\r\n".join(lines).encode() + body


def test_pipelined_requests_are_answered_in_order(web: Http) -> None:
    leases = request("/v3/lease/leases", b"{}")
    answered = exchange(
        web, leases + request("/v3/kv/nothing", b"") + leases + request("/v3/watch", b"{", "Connection: close")
    )
    assert re.findall(rb"HTTP/1.1 (\d+)", answered) == [b"200", b"404", b"200", b"400"]


def test_expect_100_continue_is_answered(web: Http) -> None:
    with socket.create_connection((web.host, web.port), timeout=30) as sock:
        sock.sendall(request("/v3/lease/leases", b"{}", "Expect: 100-continue").removesuffix(b"{}"))
        assert sock.recv(100) == b"HTTP/1.1 100 Continue\r\n\r\n"
        sock.sendall(b"{}")
        assert sock.recv(65536).startswith(b"HTTP/1.1 200")


def test_a_health_check_may_follow_on_the_same_connection(web: Http) -> None:
    answered = exchange(web, request("/v3/lease/leases", b"") + b"GET /health HTTP/1.1\r\nHost: localhost\r\n\r\n")
    assert answered.endswith(b'{"health":"true","reason":""}\n')
    assert answered.lower().count(b"connection: close") == 1


def test_each_request_needs_a_valid_host_header(web: Http) -> None:
    foreign = request("/v3/lease/leases", b"").replace(b"localhost", b"evil.example")
    answered = exchange(web, request("/v3/lease/leases", b"") + foreign)
    assert b"HTTP/1.1 403" in answered


def test_a_range_of_many_keys(web: Http) -> None:
    put = [{"request_put": {"key": b64(f"crowd/{number}"), "value": "A" * 4000}} for number in range(100)]
    web.ask("/v3/kv/txn", {"success": put})
    everything = {"key": b64("crowd/"), "range_end": b64("crowd0")}
    status, answer = web.ask("/v3/kv/range", everything)
    assert (status, answer["count"], len(answer["kvs"])) == (200, "100", 100)
    answer["header"] = {}
    first = web.ask("/v3/kv/range", everything | {"limit": 1})[1]["kvs"]
    assert answer["kvs"][:1] == first
