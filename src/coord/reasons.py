"""The codes of the reasons in log events. People read the text of a reason, and programs decide by its code."""

from __future__ import annotations

from enum import StrEnum
from typing import Self

from coord.errors import ConfigError


class ReasonCode(StrEnum):
    """The field `reason_code` of a line. A code never changes its meaning."""

    ELECTION_TIMEOUT = "election-timeout"
    LEADER_SUSPECTED = "leader-suspected"
    QUORUM_UNHEARD = "quorum-unheard"
    OTHER_CANDIDATE = "other-candidate"
    LEADER_TRANSFER = "leader-transfer"
    LEADER_HEARD = "leader-heard"
    READ_UNCONFIRMED = "read-unconfirmed"

    NODE_STOPPED = "node-stopped"
    NODE_FAILED = "node-failed"
    END_OF_STREAM = "end-of-stream"
    MEMBER_REMOVED = "member-removed"
    CLUSTER_STOPPED = "cluster-stopped"
    MEMBER_NOT_JOINED = "member-not-joined"
    HELLO_TIMEOUT = "hello-timeout"
    SLOW_READER = "slow-reader"
    TLS_SETTINGS = "tls-settings"
    OWN_CERTIFICATE = "own-certificate"
    PEER_CERTIFICATE = "peer-certificate"

    WRONG_SETTING = "wrong-setting"
    SECOND_PROCESS = "second-process"
    OTHER_DIRECTORY = "other-directory"
    DISK_FULL = "disk-full"


class Reason(str):
    """A text with its code. It passes for any text, so only its origin and the log need to know of the code."""

    code: ReasonCode | None

    def __new__(cls, text: str, code: ReasonCode | None = None) -> Self:
        """Without a code, it is a plain text."""
        reason = super().__new__(cls, text)
        reason.code = code
        return reason

    def __str__(self) -> str:
        # So the text of an exception keeps its code.
        return self

    def __reduce__(self) -> tuple[type[Self], tuple[str, ReasonCode | None]]:
        # Pickle's older protocols ask `str` for the text, and would get this object again.
        return type(self), (self[:], self.code)


def code_of(reason: object) -> ReasonCode | None:
    """Return the code of a text or of an exception, if it has one."""
    if isinstance(reason, ConfigError):
        return ReasonCode.WRONG_SETTING
    text = str(reason)
    return text.code if isinstance(text, Reason) else None
