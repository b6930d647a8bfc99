"""Released programs search messages for these words, so rewording a message must keep them."""

from pathlib import Path

import coord
from coord import matched_texts
from coord.errors import IMPORT_AGAIN
from coord.mvcc.writes.exactly_once import GONE_TEXT
from coord.node.peers.fan_out import NO_ANSWER, NO_LINK
from coord.node.snapshots.receiver import APPLIED_ALREADY
from coord.protocol.user_limits import REFUSAL_START

SOURCE = Path(coord.__file__).parent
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


def test_the_matched_texts_are_those_that_released_programs_know():
    assert {name: text for name, text in vars(matched_texts).items() if name.isupper()} == RELEASED


def test_so_are_the_matched_texts_that_stand_beside_their_code():
    assert IMPORT_AGAIN == "nothing was written; import again"
    assert GONE_TEXT == "coord: the write was applied; its answer was too large to keep"
    assert (NO_LINK, NO_ANSWER) == ("it cannot be reached", "it has not answered in time")
    assert APPLIED_ALREADY == "are applied here already"
    assert REFUSAL_START == "coord: too many requests: user "
