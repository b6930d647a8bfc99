"""Errors have etcd's texts, letter by letter. What coord adds goes into the details and the log."""

from __future__ import annotations

import ast
import json
from base64 import b64decode
from pathlib import Path

import pytest

import coord
from coord import errors
from coord.errors import ApiError, OutcomeUnknown, PermissionDenied, Unavailable
from coord.etcd.status import status_of
from coord.node.core.ports import Sink
from coord.node.core.replies import reply_error
from coord.node.membership import conf_change
from coord.node.writes.waiters import LOST
from coord.transport.http2.response_headers import DEBUG_INFO
from tests.transport.http2.helpers import Client

from .rig import Rig

TIMED_OUT = "etcdserver: request timed out"
AFTER_FAILOVER = f"{TIMED_OUT}, possibly due to previous leader failure"
BEHIND = f"{TIMED_OUT}, waiting for the applied index took too long"
KNOWN_TO_CLIENTS = {
    *(f"etcdserver: {text}" for text in ("no leader", "server stopped", "unhealthy cluster")),
    *(TIMED_OUT, AFTER_FAILOVER, BEHIND, f"{TIMED_OUT}, possibly due to connection lost"),
    f"{TIMED_OUT}, leader transfer took too long",
}


@pytest.mark.parametrize(
    ("error", "status"),
    [
        (errors.no_leader(), (14, "etcdserver: no leader", "")),
        (errors.no_leader("n1 waits: for n2"), (14, "etcdserver: no leader", "n1 waits: for n2")),
        (errors.corrupt("n1 differs"), (15, "etcdserver: corrupt cluster", "n1 differs")),
        (errors.no_space(), (8, "etcdserver: mvcc: database space exceeded", "")),
        (errors.too_many_requests(), (2, "etcdserver: too many requests", "")),
        (conf_change.unhealthy("n2 is down"), (14, "etcdserver: unhealthy cluster", "n2 is down")),
        (conf_change.transfer_failed(10), (2, f"{TIMED_OUT}, leader transfer took too long", "member a is the leader")),
        (errors.not_joined(), (14, BEHIND, errors.not_joined().text)),
        (OutcomeUnknown(f"{TIMED_OUT}: it may be applied"), (14, TIMED_OUT, "it may be applied")),
        (OutcomeUnknown("etcdserver: no leader"), (14, AFTER_FAILOVER, "etcdserver: no leader")),
        (LOST, (14, AFTER_FAILOVER, LOST.text)),
        (errors.InvalidArgument("coord: unknown alarm: 9"), (3, "coord: unknown alarm: 9", "")),
    ],
    ids=str,
)
def test_an_error_is_split_into_etcds_text_and_the_rest(error: ApiError, status: tuple[int, str, str]) -> None:
    assert status_of(error) == status


@pytest.mark.slow
def test_each_text_for_an_unavailable_member_becomes_one_that_clients_know() -> None:
    """These are the errors that the source words freely."""
    kinds = {"Unavailable": Unavailable, "OutcomeUnknown": OutcomeUnknown}
    count = 0
    for path in (Path(coord.__file__).parent / "node").rglob("*.py"):
        source = path.read_text()
        for call in ast.walk(ast.parse(source)) if "etcdserver: " in source else ():
            if isinstance(call, ast.Call) and (kind := kinds.get(ast.unparse(call.func))):
                text = ast.unparse(call.args[0]).lstrip("f").strip("'\"")
                if text.startswith("etcdserver: "):
                    count += 1
                    assert status_of(kind(text)).text in KNOWN_TO_CLIENTS, path
    assert count > 5


@pytest.mark.parametrize("explanation", ["why", "ü" * 5_000])
def test_the_details_of_grpc_repeat_the_status_and_add_the_explanation(explanation: str) -> None:
    client = Client()
    stream = client.call(b"x")
    client.exchange()
    client.server.finish(stream, 14, "no leader", explanation)
    client.exchange()
    assert client.answers[stream].status == ("14", "no leader")
    details = b64decode(client.answers[stream].headers["grpc-status-details-bin"] + "==")
    if explanation == "why":
        assert details == b"\x08\x0e\x12\x09no leader\x1a\x31\x0a\x28" + DEBUG_INFO.encode() + b"\x12\x05\x12\x03why"
    else:
        assert details.endswith(b"\x12\x83\x08\x12\x80\x08" + "ü".encode() * 512)


def test_the_explanation_is_in_the_details_of_json_and_in_the_log(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(sink: Sink, request_id: int, *_: object) -> None:
        sink.reply(reply_error(request_id, 0, PermissionDenied("etcdserver: permission denied: it may not read 'k'")))

    rig = Rig()
    logged = []
    monkeypatch.setattr(rig.node, "request", refuse)
    monkeypatch.setattr(rig.node, "log", lambda event, **fields: logged.append((event, fields["reason"])))
    answer = json.loads(rig.post("kv/range", {"key": "aw=="}).answer)
    assert answer["message"] == "etcdserver: permission denied"
    assert answer["details"] == [{"@type": DEBUG_INFO, "detail": "it may not read 'k'"}]
    assert logged == [("client.call.failed", "it may not read 'k'")]
