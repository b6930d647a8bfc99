"""Events carry a code beside their reason, and `coord explain` decides by that."""

from __future__ import annotations

import json
import ssl
from itertools import chain

import pytest

from coord.errors import ConfigError, DataDirError
from coord.explain.explainer import Explainer
from coord.explain.uncoded_reasons import translated
from coord.observe.log import RecordingLog
from coord.reasons import Reason, ReasonCode, code_of
from coord.transport.link import LinkClosed, LinkEnd
from coord.transport.tls import socket as tls
from simulators.explain.runs import play
from tests.explain.test_explain import explain, line


def test_a_line_has_the_code_of_its_reason_or_error() -> None:
    log = RecordingLog()
    unread = LinkClosed(1008, Reason("stuck", ReasonCode.SLOW_READER), LinkEnd.SILENT)
    log("client.connection.dropped", client="", user="", peer="", reason=str(unread))
    log("node.process.failed", actor="node", error=DataDirError(Reason("taken", ReasonCode.SECOND_PROCESS)))
    log("node.process.failed", actor="node", error=ConfigError("no such flag"))
    log("node.shutdown.started", reason="SIGTERM")
    lines = [json.loads(one) for one in log.output.lines]
    assert [one.get("reason_code") for one in lines] == ["slow-reader", "second-process", "wrong-setting", None]
    assert (lines[0]["reason"], lines[1]["error"]) == ("connection closed (silent, 1008): stuck", "DataDirError: taken")


@pytest.mark.parametrize("reason", [*tls._REASONS, "SOMETHING_NEW"])
def test_a_failed_handshake_has_the_code_that_its_old_text_gets(reason: str) -> None:
    error = ssl.SSLError()
    error.reason = reason
    failure = tls._failure(error)
    assert translated("peer.link.failed", {"error": str(failure)})["reason_code"] == code_of(failure)


def test_the_code_counts_and_not_the_words() -> None:
    dropped = line(0, "n1", "client.connection.dropped", peer="10.0.0.7:1")
    assert [one.kind for one in explain([dropped | {"reason": "stuck", "reason_code": "slow-reader"}])] == [
        "slow_reader"
    ]
    assert explain([dropped | {"reason": "it does not read", "reason_code": "of-a-later-release"}]) == []


def test_uncoded_reasons_give_their_numbers_and_names() -> None:
    assert translated("peer.link.lost", {"reason": "silent for 7.5 s"})["silent_ms"] == 7500
    assert translated("client.change.made", {"detail": "lease 5, to break the lock a/5 with fence 9"})["lock"] == "a/5"


def _found(lines: list[dict]) -> list[tuple]:
    explainer = Explainer()
    for one in lines:
        explainer.feed(one)
    return [(one.kind, one.node, one.began_s, one.ended_s) for one in explainer.incidents()]


@pytest.mark.slow
def test_a_run_is_explained_alike_with_other_words() -> None:
    lines = list(chain(*play(13_007).logs.values()))
    coded = [one for one in lines if "reason_code" in one]
    assert len({one["reason_code"] for one in coded}) >= 3
    reworded = [one | {"reason": "other words"} if one in coded or "silent_ms" in one else one for one in lines]
    assert _found(lines) == _found(reworded) != []
