"""Derives a `reason_code` from the text of a log line that has none, so that no rule has to parse text.

Some reasons why a link ended or was refused reach a node only as text, from the other member.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from coord.explain.fields import TEXT_MAX
from coord.reasons import ReasonCode

_TLS: Final = (
    ("no certificate|wants a certificate", ReasonCode.TLS_SETTINGS),
    ("certificate of the other side", ReasonCode.PEER_CERTIFICATE),
    ("certificate", ReasonCode.OWN_CERTIFICATE),
    ("speak TLS|TLS failed|versions of TLS|no cipher in common", ReasonCode.TLS_SETTINGS),
)
_VOTE: Final = (("^it hears the leader", ReasonCode.LEADER_HEARD),)
_TEXTS: Final[Mapping[str, tuple[tuple[str, ReasonCode | None], ...]]] = {
    "raft.vote.received": _VOTE,
    "peer.link.lost": (
        ("^the node stops$", ReasonCode.NODE_STOPPED),
        ("^the node has failed$", ReasonCode.NODE_FAILED),
        ("^end of stream$", ReasonCode.END_OF_STREAM),
        ("^no longer a member$", ReasonCode.MEMBER_REMOVED),
        (r"^silent for (?P<silent_ms>\d{1,4}(\.\d+)?) s$", None),
    ),
    "peer.link.failed": (("has not joined yet", ReasonCode.MEMBER_NOT_JOINED), *_TLS),
    "peer.link.refused": _TLS,
    "peer.hello.refused": _TLS,
    "peer.connection.refused": _TLS,
    "client.connection.refused": _TLS,
    "client.change.made": ((", to break the lock (?P<lock>.*) with fence ", None),),
    "node.process.failed": (
        (r"is in use by process \w+: |runs on a copy of its data directory", ReasonCode.SECOND_PROCESS),
        ("another data directory", ReasonCode.OTHER_DIRECTORY),
    ),
}
"""For each event, the patterns to search for in its reason text, each with the code that it implies. The first match
wins. For a pattern without a code, its named groups become fields, with seconds converted to milliseconds."""
_PATTERNS: Final = {name: [(re.compile(text), code) for text, code in rows] for name, rows in _TEXTS.items()}


def _fields(found: re.Match[str]) -> dict[str, object]:
    return {name: float(text) * 1000 if name.endswith("_ms") else text for name, text in found.groupdict().items()}


def translated(name: str, line: Mapping[str, object]) -> Mapping[str, object]:
    """Return the log line with a `reason_code`, or other fields, derived from its reason text if needed."""
    patterns = _PATTERNS.get(str(line.get("condition", name)))
    if patterns is None or "reason_code" in line:
        return line
    text = str(line.get("error") or line.get("reason") or line.get("detail"))[:TEXT_MAX]
    for pattern, code in patterns:
        if found := pattern.search(text):
            return {**line, "reason_code": code.value} if code else {**_fields(found), **line}
    return line
