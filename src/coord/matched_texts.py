"""Parts of messages that programs search for, and that must therefore never be reworded.

Clients, commands and nodes of earlier releases talk to today's nodes, and recognize some situations only by these
words. The rest of a message may change. Use the constant both where the message is written and where it is matched.

The values of `errors.Kind` are frozen in the same way, and so are all texts that imitate etcd.
"""

from __future__ import annotations

from typing import Final

# Errors that `errors.kind_of` recognizes, in the clients and commands of 0.5 and later. Unless a comment says
# otherwise, the words must stand at the start of the error, after "coord: " or "etcdserver: ".

ANSWER_TOO_LARGE: Final = "the answer would be larger than "
READ_IN_PAGES: Final = ": read it in pages, with a limit"
"""Follows the size. Clients of 0.2 to 0.4 compare the whole error, and then read in smaller pages."""
WRITTEN_MEANWHILE: Final = "somebody wrote there after revision "
NOTHING_REVERTED: Final = ", so nothing was reverted"
"""Follows the revision. `coord revert` of 0.3 and 0.4 compares the whole error, and then makes a new plan."""
BAD_LEASE_ID: Final = "a lease id must be "
"""`coord make-mirror` gives a lease another id after this error. Its releases 0.3 and 0.4 look for "lease id"."""
UNKNOWN_METHOD: Final = "no member calls method "
"""Tells clients since 0.2 that the leader runs an older release."""
LINK_BROKE: Final = "the link to the leader broke"
"""May follow "leader changed: ". Nodes use these words to choose the error for etcd's clients."""
NEEDS_ROLE: Final = " needs the role "
"""Must be followed by the role and nothing else. Commands since 0.3 then add a hint on how to get that role."""

# Other errors that the Python client recognizes.

SESSION_OF_OTHER_USER: Final = " is a session of another user"
"""Follows ": lease ID". Clients since 0.6 then stop using the session, instead of reporting a missing permission."""

# Warnings in a member's status, which `coord upgrade` and `coord endpoint health` classify with `errors.kind_of`.
# Releases 0.2 to 0.4 look for the word "backup" in the warnings about backups and the archive.

NO_BACKUP: Final = "there is no backup"
LAST_BACKUP_IS: Final = "the last backup is "
OLD_BACKUPS_STAY: Final = "old backups stay: "
ARCHIVE: Final = "the archive"
ARCHIVE_LACKS: Final = " lacks"
"""A warning that begins with `ARCHIVE` and contains this word reports a gap that only a new backup can fix."""
CLIENT_CERTIFICATE: Final = "the certificate of a program "

CLOCK_IS: Final = "its clock is "
CLOCK_AHEAD: Final = "ahead of"
CLOCK_BEHIND: Final = "behind"
"""Jobs since 0.4 read the members' clock offsets from the overview's warning "its clock is 40 s behind that of n1"."""

WAITS_FOR: Final = " waits for "
"""`coord renumber` since 0.5 takes these words in the answer of `/readyz` to mean that the node has no quorum. No other
reason in that answer may gain them."""

WITHOUT_LOCKS: Final = " without locks"
"""Ends the `kind` of suppressed log lines about leases that held no lock. `coord explain` since 0.8 looks for it."""

PROFILE_START: Final = "# A profile "
"""Begins the file of a profile. Commands since 0.5 recognize these words in Base64, as a Kubernetes Secret has them,
and then keep the profile's secrets out of their errors (`helpers/redaction.py`)."""

# Refusals of a connection, which clients and nodes find in the body of an HTTP response.

TAKES_ONLY_TLS: Final = "takes only TLS"
"""Tells clients and nodes since 0.5 that they have sent plain HTTP to a TLS port."""
WANTS_CERTIFICATE: Final = "wants a certificate"
"""Tells clients and nodes since 0.5 that they must present a certificate."""
TAKES_NO_CERTIFICATE: Final = "takes no certificate"
"""Tells clients and nodes since 0.5 that their certificate was refused, and not the request."""
UNREGISTERED_KEY: Final = f"{TAKES_NO_CERTIFICATE} with an unregistered key"
"""The set-up commands since 0.5, such as `coord join`, tell this refusal from that of a wrong clock or another CA."""

# The beginnings of advice for ordinary hosts. A node in a Kubernetes pod replaces everything from these words to the
# end of the message with advice for Kubernetes: see `tools/kubernetes/advice.py`. Members quote each other's errors, so
# pods of 0.6 and later do that to today's messages too. The words before them must make sense with either advice.

START_THE_MEMBERS: Final = "Without a leader, start the members"
RECOVER_MAKES_CLUSTER: Final = "'coord recover' makes a cluster of this member"
ADD_IT: Final = "add it with 'coord member add"
REMOVE_IT: Final = "remove it with 'coord member remove"
REMOVE_DEAD_MEMBER: Final = "remove a dead member before adding another"
STOP_TO_REUSE_HOST: Final = "stop it; to use the host again"
STOP_TO_MAKE_MEMBER: Final = "stop it; to make this host"
STOP_AND_MOVE_DATA: Final = "stop them, move their"
STOP_TO_REJOIN: Final = "To rejoin, stop this node"
RESTORE_FROM_OTHERS: Final = "Restore this member from the others"
COPY_THEN_REMOVE: Final = "keep a copy of its data directory, then remove"
REMOVE_THIS_MEMBER: Final = "remove this member from the cluster and"
CHECK_DATA_DIR: Final = "check --data-dir, and put"
MOVE_ITS_DATA_DIR: Final = "move its --data-dir"
MOVE_ASIDE_DATA_DIR: Final = "move aside the --data-dir"
REPLACE_IT_THEN_RUN: Final = "replace it, then run"
REPLACE_OTHERS_THEN_RUN: Final = "replace the others, then run"
KEEP_ONE_CLUSTER: Final = "keep one of them, stop the others"
STOP_ALL_NODES: Final = "If none does, stop all its nodes"
RUN_SYSTEMCTL_STOP: Final = "Run 'systemctl stop coord'"
UPDATE_MOVED_MEMBER: Final = "if it has moved, use 'coord member update"
CORRECT_PEER_URLS: Final = "correct the peer URLs, see"
MOUNT_FOR_WRITING: Final = "mount it for writing, and name it in ReadWritePaths"
