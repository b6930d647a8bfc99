"""Health checks as etcd answers them, metrics, version."""

from __future__ import annotations

import json

import pytest

from coord import __version__
from coord.errors import corrupt, no_leader, not_for_learner
from coord.etcd.status import ETCD_RELEASE
from coord.observe.log import RecordingLog
from coord.observe.metrics import Metrics
from coord.server.clients.pages import Pages
from coord.transport.http import HttpRequest, HttpResponse
from tests.server.fake_node import FakeNode


@pytest.fixture
def pages() -> Pages:
    return Pages(FakeNode(), Metrics(), RecordingLog())


def get(pages: Pages, target: str, method: str = "GET") -> HttpResponse:
    path, _, query = target.partition("?")
    return pages.answer(HttpRequest(method, path, query, {}))


@pytest.mark.parametrize(
    ("target", "body"),
    [
        ("/livez", "ok\n"),
        ("/readyz", "ok\n"),
        ("/livez?verbose", "[+]serializable_read ok\nok\n"),
        (
            "/readyz?verbose&exclude=non_learner",
            "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n"
            "[+]non_learner excluded: ok\n[+]auth is off\n[+]state is serving\nok\n",
        ),
        ("/readyz/linearizable_read", "ok\n"),
        ("/readyz/linearizable_read?verbose", "[+]linearizable_read ok\nok\n"),
    ],
)
def test_healthy(pages: Pages, target: str, body: str) -> None:
    assert get(pages, target) == HttpResponse(200, body.encode())


def test_node_without_leader_is_alive_but_not_ready(pages: Pages) -> None:
    pages.node.failing["linearizable_read"] = no_leader()  # type: ignore[attr-defined]

    assert get(pages, "/livez").status == 200
    response = get(pages, "/readyz")
    assert response.status == 503
    assert b"[-]linearizable_read failed: etcdserver: no leader\n" in response.body
    assert get(pages, "/readyz/linearizable_read").status == 503
    assert get(pages, "/readyz/data_corruption").status == 200
    assert get(pages, "/readyz?exclude=linearizable_read").body == b"ok\n"
    assert pages.metrics.server_health_failures == 2
    assert len(pages.log.of("http.check.failed")) == 2  # type: ignore[attr-defined]


def test_readyz_shows_whether_authentication_is_enabled(pages: Pages) -> None:
    """Auth that was silently off after a restore has let strangers in elsewhere."""
    pages.node.is_auth_on = True  # type: ignore[misc]
    assert b"[+]auth is on\n" in get(pages, "/readyz?verbose").body
    assert get(pages, "/readyz").body == b"ok\n"


def test_the_old_health_check_names_the_reason() -> None:
    node = FakeNode()
    pages = Pages(node, Metrics(), RecordingLog())
    assert json.loads(get(pages, "/health").body) == {"health": "true", "reason": ""}
    node.failing["linearizable_read"] = no_leader("n1 waits for n2, n3")
    response = get(pages, "/health")
    assert response.status == 503
    assert json.loads(response.body) == {
        "health": "false",
        "reason": "etcdserver: no leader: n1 waits for n2, n3",
    }


def test_a_learner_is_healthy_but_not_ready(pages: Pages) -> None:
    """As in etcd: clients are not sent to a learner, and the older health check does not ask whether it is one."""
    pages.node.failing["non_learner"] = not_for_learner()  # type: ignore[attr-defined]
    response = get(pages, "/readyz")
    assert response.status == 503
    assert b"[-]non_learner failed: not supported for learner\n" in response.body
    assert get(pages, "/readyz?exclude=non_learner").status == 200
    assert get(pages, "/livez").status == get(pages, "/health").status == 200


def test_unknown_pages_checks_and_methods(pages: Pages) -> None:
    assert b"/metrics" in get(pages, "/nothing").body
    response = get(pages, "/readyz/nothing")
    assert response.status == 404
    assert b"linearizable_read" in response.body
    response = get(pages, "/livez", "POST")
    assert (response.status, response.headers) == (405, (("Allow", "GET, HEAD"),))


@pytest.mark.parametrize("method", ["OPTIONS", "PUT", "DELETE", "TRACE", "PROPFIND"])
def test_other_methods_get_an_allow_header(pages: Pages, method: str) -> None:
    for target in ("/livez", "/metrics", "/", "*"):
        response = get(pages, target, method)
        assert (response.status, response.headers) == (405, (("Allow", "GET, HEAD"),))


def test_a_plain_request_for_the_root_gets_upgrade_required(pages: Pages) -> None:
    response = get(pages, "/")
    assert (response.status, response.headers) == (426, (("Upgrade", "websocket"),))
    assert b"proxy" in response.body
    assert b"/readyz" in response.body


def test_version(pages: Pages) -> None:
    response = get(pages, "/version")
    assert json.loads(response.body) == {
        "etcdserver": ETCD_RELEASE,
        "etcdcluster": ETCD_RELEASE,
        "coordserver": __version__,
        "coordcluster": "0.1.0",
    }
    assert response.content_type == "application/json"


def test_metrics(pages: Pages) -> None:
    pages.metrics.client_connections_total = 5
    response = get(pages, "/metrics")
    assert response.content_type == "text/plain; version=0.0.4; charset=utf-8"
    assert b"\ncoord_client_connections_total 5\n" in response.body


def test_the_old_health_check_can_ask_about_this_node_alone(pages: Pages) -> None:
    pages.node.failing["linearizable_read"] = no_leader()  # type: ignore[attr-defined]
    assert get(pages, "/health?exclude=NOSPACE&serializable=true").body == b'{"health":"true","reason":""}\n'
    assert get(pages, "/health?serializable=false").status == 503
    assert (pages.metrics.server_health_success, pages.metrics.server_health_failures) == (1, 1)


@pytest.mark.parametrize(
    ("query", "reason"),
    [
        ("", "ALARM CORRUPT"),
        ("exclude=NOSPACE&serializable=true", "ALARM CORRUPT"),
        ("exclude=CORRUPT&exclude=", "ALARM NOSPACE"),
        ("exclude=CORRUPT&exclude=NOSPACE", ""),
    ],
)
def test_the_old_health_check_fails_for_each_alarm_that_is_not_excluded(pages: Pages, query: str, reason: str) -> None:
    pages.node.alarm_names.update(("NOSPACE", "CORRUPT"))
    pages.node.failing["data_corruption"] = corrupt("restore it")  # type: ignore[attr-defined]
    response = get(pages, f"/health?{query}")
    assert (response.status, json.loads(response.body)["reason"]) == (503 if reason else 200, reason)


def test_a_full_store_fails_neither_of_the_new_checks(pages: Pages) -> None:
    pages.node.alarm_names.add("NOSPACE")
    assert get(pages, "/livez").status == get(pages, "/readyz?exclude=unknown").status == 200


def test_the_check_that_the_path_names_cannot_be_excluded(pages: Pages) -> None:
    pages.node.failing["linearizable_read"] = no_leader()  # type: ignore[attr-defined]
    assert get(pages, "/readyz/linearizable_read?exclude=linearizable_read").status == 503
