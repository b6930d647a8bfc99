"""Machine-readable codes for the reasons in log events. People read a reason's text, and programs match its code."""

from __future__ import annotations

from enum import StrEnum
from typing import Self

from coord.errors import ConfigError
from coord.remedies import Message


class ReasonCode(StrEnum):
    """The values of the field `reason_code` in log lines. A code never changes its meaning."""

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


class Reason(Message):
    """A string that also carries a `ReasonCode`.

    It can be passed wherever a `str` is expected, so only the code that creates it and the logger need to know about
    the reason code.
    """

    code: ReasonCode | None

    def __new__(cls, text: str, code: ReasonCode | None = None) -> Self:
        """Create the string. With `code` None, it behaves like a plain `str`."""
        reason = super().__new__(cls, text)
        reason.code = code
        return reason


def code_of(reason: object) -> ReasonCode | None:
    """Return the code of a text or of an exception, if it has one."""
    if isinstance(reason, ConfigError):
        return ReasonCode.WRONG_SETTING
    text = str(reason)
    return text.code if isinstance(text, Reason) else None
