"""Released programs search messages for these words, so rewording a message must keep them."""

import ast

import pytest

from coord import matched_texts
from coord.errors import IMPORT_AGAIN
from coord.mvcc.writes.exactly_once import GONE_TEXT
from coord.node.identity.hello_check import ANOTHER_DIRECTORY, RUNS_ON_A_COPY
from coord.node.identity.keyring import _NO_CERTIFICATE
from coord.node.peers.fan_out import NO_ANSWER, NO_LINK
from coord.node.peers.replicator import _NODE_FAILED, _NODE_STOPS, NO_LONGER_A_MEMBER
from coord.node.snapshots.receiver import APPLIED_ALREADY
from coord.node.writes.audit import _BREAKS_LOCK, _WITH_FENCE
from coord.observe.explain.old_texts import translated
from coord.observe.explain.questions import _NO_LINE_TELLS, LATER_CHANGE
from coord.protocol.user_limits import REFUSAL_START
from coord.raft.election import _HEARS_LEADER
from coord.reasons import ReasonCode
from coord.transport.link import END_OF_STREAM, SILENT_FOR
from tests.source_texts import SOURCE

RELEASED = {
    "ANSWER_TOO_LARGE": "the answer would be larger than ",
    "READ_IN_PAGES": ": read it in pages, with a limit",
    "WRITTEN_MEANWHILE": "somebody wrote there after revision ",
    "NOTHING_REVERTED": ", so nothing was reverted",
    "BAD_LEASE_ID": "a lease id must be ",
    "UNKNOWN_METHOD": "no member calls method ",
    "LINK_BROKE": "the link to the leader broke",
    "NEEDS_ROLE": " needs the role ",
    "SESSION_OF_OTHER_USER": " is a session of another user",
    "NO_BACKUP": "there is no backup",
    "LAST_BACKUP_IS": "the last backup is ",
    "OLD_BACKUPS_STAY": "old backups stay: ",
    "ARCHIVE": "the archive",
    "ARCHIVE_LACKS": " lacks",
    "CLIENT_CERTIFICATE": "the certificate of a program ",
    "CLOCK_IS": "its clock is ",
    "CLOCK_AHEAD": "ahead of",
    "CLOCK_BEHIND": "behind",
    "WAITS_FOR": " waits for ",
    "WITHOUT_LOCKS": " without locks",
    "PROFILE_START": "# A profile ",
    "TAKES_ONLY_TLS": "takes only TLS",
    "WANTS_CERTIFICATE": "wants a certificate",
    "TAKES_NO_CERTIFICATE": "takes no certificate",
    "UNREGISTERED_KEY": "takes no certificate with an unregistered key",
    "START_THE_MEMBERS": "Without a leader, start the members",
    "RECOVER_MAKES_CLUSTER": "'coord recover' makes a cluster of this member",
    "ADD_IT": "add it with 'coord member add",
    "REMOVE_IT": "remove it with 'coord member remove",
    "REMOVE_DEAD_MEMBER": "remove a dead member before adding another",
    "STOP_TO_REUSE_HOST": "stop it; to use the host again",
    "STOP_TO_MAKE_MEMBER": "stop it; to make this host",
    "STOP_AND_MOVE_DATA": "stop them, move their",
    "STOP_TO_REJOIN": "To rejoin, stop this node",
    "RESTORE_FROM_OTHERS": "Restore this member from the others",
    "COPY_THEN_REMOVE": "keep a copy of its data directory, then remove",
    "REMOVE_THIS_MEMBER": "remove this member from the cluster and",
    "CHECK_DATA_DIR": "check --data-dir, and put",
    "MOVE_ITS_DATA_DIR": "move its --data-dir",
    "MOVE_ASIDE_DATA_DIR": "move aside the --data-dir",
    "REPLACE_IT_THEN_RUN": "replace it, then run",
    "REPLACE_OTHERS_THEN_RUN": "replace the others, then run",
    "KEEP_ONE_CLUSTER": "keep one of them, stop the others",
    "STOP_ALL_NODES": "If none does, stop all its nodes",
    "RUN_SYSTEMCTL_STOP": "Run 'systemctl stop coord'",
    "UPDATE_MOVED_MEMBER": "if it has moved, use 'coord member update",
    "CORRECT_PEER_URLS": "correct the peer URLs, see",
    "MOUNT_FOR_WRITING": "mount it for writing, and name it in ReadWritePaths",
}
WRITERS = {
    "client/connection/profile.py": "PROFILE_START",
    "disk.py": "MOUNT_FOR_WRITING",
    "errors.py": "ANSWER_TOO_LARGE READ_IN_PAGES WRITTEN_MEANWHILE NOTHING_REVERTED",
    "mvcc/auth/store.py": "NEEDS_ROLE SESSION_OF_OTHER_USER UNREGISTERED_KEY",
    "node/clients/closings.py": "WITHOUT_LOCKS",
    "node/identity/hello_check.py": (
        "ADD_IT REMOVE_IT STOP_TO_REUSE_HOST STOP_TO_MAKE_MEMBER MOVE_ASIDE_DATA_DIR CORRECT_PEER_URLS"
    ),
    "node/inspect/overview.py": "CLOCK_IS CLOCK_AHEAD CLOCK_BEHIND",
    "node/inspect/status.py": "REPLACE_IT_THEN_RUN REPLACE_OTHERS_THEN_RUN",
    "node/leases/expiries.py": "WITHOUT_LOCKS",
    "node/membership/conf_change.py": "REMOVE_DEAD_MEMBER",
    "node/peers/clone_check.py": "UPDATE_MOVED_MEMBER",
    "node/peers/leader_proxy.py": "UNKNOWN_METHOD LINK_BROKE",
    "node/reads/readiness.py": "WAITS_FOR",
    "node/snapshots/backup_schedule.py": "NO_BACKUP LAST_BACKUP_IS OLD_BACKUPS_STAY",
    "node/startup/auto_rejoin.py": "START_THE_MEMBERS MOVE_ITS_DATA_DIR",
    "node/startup/restore_guard.py": "STOP_AND_MOVE_DATA KEEP_ONE_CLUSTER STOP_ALL_NODES",
    "node/startup/stopped_member.py": "RECOVER_MAKES_CLUSTER STOP_TO_REJOIN",
    "node/storage/archiver.py": "ARCHIVE ARCHIVE_LACKS",
    "node/storage/hash_check.py": "REPLACE_IT_THEN_RUN REPLACE_OTHERS_THEN_RUN",
    "node/successors/succession.py": "RECOVER_MAKES_CLUSTER RUN_SYSTEMCTL_STOP",
    "node/writes/forwarder.py": "LINK_BROKE",
    "protocol/check.py": "BAD_LEASE_ID",
    "server/tls/client_certificates.py": "CLIENT_CERTIFICATE",
    "store/data_directory.py": "REMOVE_THIS_MEMBER CHECK_DATA_DIR",
    "store/layout.py": "COPY_THEN_REMOVE",
    "transport/http.py": "TAKES_ONLY_TLS WANTS_CERTIFICATE TAKES_NO_CERTIFICATE",
    "transport/tls/socket.py": "WANTS_CERTIFICATE",
    "wal/segment.py": "RESTORE_FROM_OTHERS",
}
"""The files that write the messages, each with the names of the constants that it must put into them."""


def test_the_matched_texts_are_those_that_released_programs_know():
    assert {name: text for name, text in vars(matched_texts).items() if name.isupper()} == RELEASED


def test_so_are_the_matched_texts_that_stand_beside_their_code():
    assert IMPORT_AGAIN == "nothing was written; import again"
    assert GONE_TEXT == "coord: the write was applied; its answer was too large to keep"
    assert (NO_LINK, NO_ANSWER) == ("it cannot be reached", "it has not answered in time")
    assert APPLIED_ALREADY == "are applied here already"
    assert REFUSAL_START == "coord: too many requests: user "
    assert LATER_CHANGE == "The logs have only some of the writes, so a later change may be missing."
    assert _NO_LINE_TELLS == "No line tells how that {} was lost"


def test_each_matched_text_has_a_writer():
    assert {name for names in WRITERS.values() for name in names.split()} == RELEASED.keys()


@pytest.mark.parametrize("file", WRITERS)
def test_a_writer_puts_the_constants_into_its_messages(file):
    # An import does not count, and nor does an entry in the table by which `errors.kind_of` matches.
    tree = ast.parse((SOURCE / file).read_text())
    places = [node for node in ast.walk(tree) if isinstance(node, ast.JoinedStr | ast.FunctionDef)]
    nodes = {node for place in places for node in ast.walk(place) if isinstance(node, ast.Name | ast.Attribute)}
    used = {ast.unparse(node).removeprefix("matched_texts.") for node in nodes}
    assert set(WRITERS[file].split()) - used == set()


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
