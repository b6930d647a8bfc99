"""Released clients, commands and nodes search messages for these words, so rewording a message must keep them.

Do not change a text here. The rest of each message may change freely.
"""

import re

import pytest

from coord import errors
from coord.errors import Kind, kind_of
from coord.explain.uncoded_reasons import translated
from coord.node.identity.hello_check import ANOTHER_DIRECTORY, RUNS_ON_A_COPY
from coord.node.identity.keyring import _NO_CERTIFICATE
from coord.node.peers.replicator import _NODE_FAILED, _NODE_STOPS, NO_LONGER_A_MEMBER
from coord.node.writes.audit import _BREAKS_LOCK, _WITH_FENCE
from coord.protocol.clock_skew import AHEAD, BEHIND, offset_s_in, skew_warning
from coord.raft.election import _HEARS_LEADER
from coord.reasons import ReasonCode
from coord.transport.link import END_OF_STREAM, SILENT_FOR
from tests.source_texts import SOURCE, texts_of

PREFIXES = r"(?:rpc error: code = \w+ desc = )?(?:(?:etcdserver|mvcc|auth|coord): )*"
KINDS = {
    "EMPTY_KEY": "key is not provided",
    "KEY_NOT_FOUND": "key not found",
    "LEASE_PROVIDED": "lease is provided",
    "DUPLICATE_KEY": "duplicate key given in txn request",
    "TOO_MANY_OPS": "too many operations in txn request",
    "REQUEST_TOO_LARGE": "request is too large",
    "TXN_SCANS_TOO_MUCH": "transaction scans too many keys",
    "COMPACTED": "required revision has been compacted",
    "FUTURE_REVISION": "required revision is a future revision",
    "LEASE_NOT_FOUND": "requested lease not found",
    "LEASE_EXISTS": "lease already exists",
    "LEASE_TTL_TOO_LARGE": "too large lease TTL",
    "NO_SPACE": "database space exceeded",
    "QUOTA_EXCEEDED": "quota exceeded",
    "TOO_MANY_REQUESTS": "too many requests",
    "NO_LEADER": "no leader",
    "NOT_CURRENT": "member is not current",
    "NOT_CAPABLE": "not capable",
    "NOT_FOR_LEARNER": "rpc not supported for learner",
    "SERVER_STOPPED": "server stopped",
    "TIMED_OUT": "request timed out",
    "CORRUPT": "corrupt cluster",
    "SPLIT_BRAIN": "two clusters serve",
    "TRANSFER_TIMED_OUT": "request timed out, leader transfer took too long",
    "BAD_TRANSFEREE": "bad leader transferee",
    "MEMBER_NOT_FOUND": "member not found",
    "BAD_MEMBER_URLS": "given member URLs are invalid",
    "PEER_URL_EXISTS": "Peer URLs already exists",
    "TOO_MANY_LEARNERS": "too many learner members in cluster",
    "UNHEALTHY": "unhealthy cluster",
    "TOO_FEW_STARTED": "re-configuration failed due to not enough started members",
    "NOT_A_LEARNER": "can only promote a learner member",
    "LEARNER_NOT_READY": "can only promote a learner member which is in sync with leader",
    "NO_LOGIN": "user name is empty",
    "PERMISSION_DENIED": "permission denied",
    "AUTH_DISABLED": "authentication is not enabled",
    "AUTH_NEEDS_ROOT": "invalid auth management",
    "NO_ROOT_USER": "root user does not exist",
    "NO_ROOT_ROLE": "root user does not have root role",
    "USER_EXISTS": "user name already exists",
    "USER_NOT_FOUND": "user name not found",
    "ROLE_EXISTS": "role name already exists",
    "ROLE_NOT_FOUND": "role name not found",
}
IRREGULAR_KINDS = {
    "ANSWER_TOO_LARGE": "the answer would be larger than ",
    "WRITTEN_MEANWHILE": "somebody wrote there after revision ",
    "IMPORT_INTERRUPTED": ".*: nothing was written; import again$",
    "BAD_LEASE_ID": "a lease id must be ",
    "LEADER_IS_OLDER": "no member calls method ",
    "LINK_BROKE": "(?:leader changed: )?the link to the leader broke",
    "ALARM": r"memberID:\w+ alarm:",
    "BACKUP_FAILED": r"there is no backup|the last backup is |old backups stay: |backup-\w+: |the archive.* lacks",
    "CLIENT_CERTIFICATE": "the certificate of a program ",
    "WRONG_PASSWORD": "authentication failed",
    "LOGIN_ENDED": "invalid auth token|revision (?:of auth store|in header) is old",
    "ROLE_NEEDED": r"permission denied: .* needs the role \w+$",
}
"""The only kinds that the words before the first colon do not name, with the patterns that find them."""
WRITTEN = {
    "client/connection/profile.py": ["^# A profile "],
    "errors.py": [
        "^coord: the answer would be larger than X: read it in pages, with a limit$",
        "^coord: somebody wrote there after revision X, so nothing was reverted$",
    ],
    "mvcc/auth/store.py": [
        " needs the role root$",
        " needs the role backup$",
        "^lease X is a session of another user",
        "takes no certificate with an unregistered key",
    ],
    "mvcc/writes/exactly_once.py": ["^coord: the write was applied; its answer was too large to keep$"],
    "mvcc/writes/imports.py": [": nothing was written; import again$"],
    "node/clients/closings.py": [". without locks$"],
    "node/identity/certificates.py": ["certificate"],
    "node/identity/hello_check.py": [
        "with another data directory",
        "this process runs on a copy of its data directory",
        # A pod replaces a refusal's text from these words on.
        ": add it with 'coord member add",
        "; else add it with 'coord member add",
        "^remove it with 'coord member remove",
        ": stop it; to use the host again",
        ": stop it; to make this host",
        ", move aside the --data-dir",
        ": correct the peer URLs, see",
    ],
    "node/identity/keyring.py": ["no certificate"],
    "node/inspect/status.py": ["^memberID:X alarm:"],
    "node/leases/expiries.py": [". without locks$"],
    "node/peers/fan_out.py": ["^it cannot be reached$", "^it has not answered in time$"],
    "node/peers/leader_proxy.py": ["no member calls method X", "^etcdserver: the link to the leader broke"],
    "node/peers/links.py": ["has not joined yet"],
    "node/peers/replicator.py": ["^no longer a member$", "^the node stops$", "^the node has failed$"],
    "node/reads/readiness.py": ["^X waits for X$"],
    "node/snapshots/backup_schedule.py": ["^there is no backup", "^the last backup is ", "^old backups stay: "],
    "node/snapshots/receiver.py": [". are applied here already$"],
    "node/storage/archiver.py": ["^the archive.* lacks"],
    "node/writes/audit.py": [", to break the lock X with fence "],
    "node/writes/forwarder.py": ["^etcdserver: leader changed: the link to the leader broke"],
    "explain/questions.py": [
        r"^The logs have only some of the writes, so a later change may be missing\.$",
        "^No line tells how that {} was lost$",
    ],
    "protocol/check.py": ["^coord: a lease id must be "],
    "protocol/clock_skew.py": ["^its clock is X s X ", "^ahead of$", "^behind$"],
    "protocol/access/user_limits.py": ["^coord: too many requests: user X"],
    "raft/election.py": ["^it hears the leader"],
    "server/tls/client_certificates.py": ["^the certificate of a program "],
    "transport/http.py": ["takes only TLS", "wants a certificate", "takes no certificate"],
    "transport/link.py": ["^end of stream$", "^silent for {:g} s$"],
    "transport/tls/socket.py": ["wants a certificate", "certificate of the other side", "speak TLS", "TLS failed"],
}
"""By the file that writes a message: patterns for the words that are searched for. X stands for a variable part."""


def test_all_texts_that_released_programs_match_stay() -> None:
    assert errors._PREFIXES == PREFIXES
    assert {kind.name: pattern for kind, pattern in errors._IRREGULAR.items()} == IRREGULAR_KINDS, (
        "a new kind must be named by the words before the first colon of its error: docs/reference/protocol.md#errors"
    )
    assert {name: kind_of(f"etcdserver: {words}: why").name for name, words in KINDS.items()} == {
        name: name for name in KINDS
    }
    regular = [kind for kind in Kind if kind.name not in IRREGULAR_KINDS]
    assert [kind for kind in regular if kind_of(f"coord: {kind.value}: why") is not kind] == []

    lost = []
    for file, patterns in WRITTEN.items():
        texts = list(texts_of(SOURCE / file))
        lost += [(file, pattern) for pattern in patterns if not any(re.search(pattern, text) for text in texts)]
    assert not lost, lost

    # A kind's words stand once in `Kind`, and again where its error is written.
    source = "".join(file.read_text(encoding="utf-8") for file in SOURCE.rglob("*.py"))
    written = [
        name
        for name, words in KINDS.items()
        if f"{{Kind.{name}}}" in source or len(re.findall(f'{words}(?<=[" ]{words})[":]', source)) > 1
    ]
    assert KINDS.keys() - written == {"NOT_CAPABLE", "NOT_FOR_LEARNER"}, "only etcd writes these two"


def test_a_clock_offset_is_read_from_its_warning() -> None:
    assert skew_warning(40_200, BEHIND, "n1") == "its clock is 40 s behind that of n1"
    assert [offset_s_in(skew_warning(40_200, side, "n1")) for side in (AHEAD, BEHIND)] == [40, -40]
    assert offset_s_in("there is no backup") is None


@pytest.mark.parametrize(
    ("text", "released", "event", "code"),
    [
        (ANOTHER_DIRECTORY, "another data directory", "node.process.failed", ReasonCode.OTHER_DIRECTORY),
        (RUNS_ON_A_COPY, "runs on a copy of its data directory", "node.process.failed", ReasonCode.SECOND_PROCESS),
        (_NO_CERTIFICATE, "no certificate", "peer.hello.refused", ReasonCode.TLS_SETTINGS),
        (NO_LONGER_A_MEMBER, "no longer a member", "peer.link.lost", ReasonCode.MEMBER_REMOVED),
        (_NODE_STOPS, "the node stops", "peer.link.lost", ReasonCode.NODE_STOPPED),
        (_NODE_FAILED, "the node has failed", "peer.link.lost", ReasonCode.NODE_FAILED),
        (END_OF_STREAM, "end of stream", "peer.link.lost", ReasonCode.END_OF_STREAM),
        (_HEARS_LEADER, "it hears the leader", "raft.vote.received", ReasonCode.LEADER_HEARD),
    ],
)
def test_a_reason_that_is_logged_without_a_code_still_gives_one(text, released, event, code):
    assert text == released
    assert translated(event, {"reason": text})["reason_code"] == code.value


def test_the_length_of_a_silence_and_the_name_of_a_broken_lock_are_still_read():
    assert (SILENT_FOR, _BREAKS_LOCK, _WITH_FENCE) == ("silent for {:g} s", ", to break the lock ", " with fence ")
    assert translated("peer.link.lost", {"reason": SILENT_FOR.format(7.5)})["silent_ms"] == 7500
    assert translated("client.change.made", {"detail": f"lease 5{_BREAKS_LOCK}a/5{_WITH_FENCE}9"})["lock"] == "a/5"
