"""Defines `CommandError`, which ends a command with a message and an exit status, and hints for cluster errors."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from coord.errors import (
    ApiError,
    ClientError,
    Compacted,
    ConnectionCause,
    ConnectionFailed,
    DeadlineExceeded,
    FenceLost,
    Kind,
    NodeError,
    OutcomeUnknown,
)

EXIT_ERROR: Final = 1
"""The request failed, or a flag is wrong."""
EXIT_CONNECTION: Final = 2
"""The exit status when a request of `lease timetolive`, `lease list` or `lease keep-alive` fails, or when a login is
rejected for a wrong password."""
EXIT_INPUT: Final = 3
"""The exit status for invalid input, such as data from standard input."""
EXIT_FEATURE: Final = 4
"""The exit status when a flag has an unknown value, or a value that this command does not support."""
EXIT_INTERRUPTED: Final = 5
"""The node ended a watch."""
EXIT_ARGUMENTS: Final = 128
"""The arguments are wrong."""
SHOWN_MAX: Final = 4_000
"""The maximum length of a line of an error message. It is limited because an error may quote input of any size."""


class CommandError(Exception):
    """Ends the command: `Error: text` and `hint` go to stderr, `status` is the exit status.

    An empty `text` prints nothing, for failures that were reported already.
    """

    def __init__(self, text: str, *, status: int = EXIT_ERROR, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.status = status
        self.hint = hint

    @property
    def kind(self) -> Kind:
        """The `Kind` of the API error that caused this error, or `Kind.OTHER` if there was none."""
        return self.__cause__.kind if isinstance(self.__cause__, ApiError | CommandError) else Kind.OTHER


class NotYetError(CommandError):
    """A step failed for a reason that may be temporary, so it is worth retrying."""


def bad_arguments(text: str, hint: str = "") -> CommandError:
    """Return the error for a command line with wrong arguments."""
    return CommandError(text, status=EXIT_ARGUMENTS, hint=hint)


def unprotected_copy() -> CommandError:
    """Return the error for an import or a mirror from a source with authentication into a cluster without it."""
    return CommandError(
        "the source has authentication enabled, but the target does not, so anybody could read and change the copied "
        "keys: nothing was written",
        hint="in the target, first run 'coord user add root' and 'coord auth enable', and then repeat this command "
        "with a login for the target. To copy the keys without that protection, add --insecure",
    )


LOGIN_FROM_ENVIRONMENT: Final = " or COORD_USER, or set COORD_PROFILE to a profile file"
"""Ends the hint for `Kind.NO_LOGIN`. A mirror removes it for a cluster whose flags have a prefix, because these
variables do not apply to that cluster."""
_HINTS: Final[Mapping[Kind, str]] = {
    Kind.FUTURE_REVISION: "the store has not reached that revision yet; use an earlier one, or omit it in a read",
    Kind.LEASE_NOT_FOUND: ("the lease has expired, was revoked, or never existed; 'coord lease list' shows all leases"),
    Kind.LEASE_EXISTS: "omit the lease id to let the node choose one",
    Kind.LEASE_TTL_TOO_LARGE: "a TTL must be at most 9000000000 seconds",
    Kind.EMPTY_KEY: "an empty key works only with --prefix or --from-key, where it selects every key",
    Kind.KEY_NOT_FOUND: (
        "--ignore-value and --ignore-lease need an existing key; to create the key, put it with a value and without "
        "these flags"
    ),
    Kind.LEASE_PROVIDED: "give --lease or --ignore-lease, not both",
    Kind.DUPLICATE_KEY: "a transaction may write each key only once",
    Kind.TOO_MANY_OPS: "split the transaction, or raise the nodes' --max-txn-ops",
    Kind.REQUEST_TOO_LARGE: "split the request, or raise the nodes' --max-request-bytes",
    Kind.NO_SPACE: (
        "'coord alarm list' shows which members are out of space. If a disk is full, enlarge it, or free space "
        "outside the data directory. If the storage quota is reached, raise --quota-backend-bytes, or delete "
        "unneeded keys with 'coord del' and then run 'coord compaction'. The alarm then clears by itself"
    ),
    Kind.TOO_MANY_REQUESTS: (
        "either your user has reached one of its limits, or the node is overloaded; try again later"
    ),
    Kind.NO_LEADER: (
        "this member is not in touch with a leader, but others may be; 'coord top' shows which members are serving, "
        "and 'coord explain' looks for the cause"
    ),
    Kind.NOT_CURRENT: "specify other members with --endpoints; 'coord top' shows which ones are serving",
    Kind.SERVER_STOPPED: "the node is stopping; specify other members with --endpoints",
    Kind.TIMED_OUT: "nothing was changed; try again, and see 'coord endpoint status'",
    Kind.TRANSFER_TIMED_OUT: ("the new leader must be up and have caught up; see 'coord endpoint status --cluster'"),
    Kind.BAD_TRANSFEREE: ("the new leader must be a voter that is up; see 'coord endpoint status --cluster'"),
    Kind.MEMBER_NOT_FOUND: "'coord member list' prints the names and ids",
    Kind.BAD_MEMBER_URLS: "peer URLs look like http://10.0.0.4:7380; list each URL only once",
    Kind.PEER_URL_EXISTS: (
        "another member already has that peer URL: choose a different URL, or remove that member if it is permanently "
        "lost"
    ),
    Kind.TOO_MANY_LEARNERS: "promote or remove one of the existing learners first",
    Kind.UNHEALTHY: (
        "start the members that are down, or remove those that are permanently lost; see 'coord member list'"
    ),
    Kind.TOO_FEW_STARTED: (
        "the voters that have been started so far would not form a quorum after this change; see 'coord member list'"
    ),
    Kind.NOT_A_LEARNER: "that member is already a voter",
    Kind.LEARNER_NOT_READY: (
        "make sure that the learner is running, and give it time to catch up; see 'coord endpoint status --cluster'"
    ),
    Kind.NO_LOGIN: f"authentication is enabled: log in with --user{LOGIN_FROM_ENVIRONMENT}",
    Kind.WRONG_PASSWORD: (
        "check the user name and password; an administrator can set a new password with 'coord user passwd'"
    ),
    Kind.PERMISSION_DENIED: "an administrator can grant the missing permission with 'coord role grant-permission'",
    Kind.ROLE_NEEDED: "log in as a user with that role; an administrator can grant it with 'coord user grant-role'",
    Kind.NO_ROOT_USER: "add the user root first: 'coord user add root'",
    Kind.AUTH_NEEDS_ROOT: (
        "the user root and its role are required while authentication is enabled. To change root's password, use "
        "'coord user passwd root'. After 'coord auth disable', every client could read and change everything"
    ),
    Kind.CORRUPT: (
        "the members' data differs: 'coord alarm list' shows the affected members. If they are a minority, replace "
        "them, and keep a copy of their data. If half or more are listed, first find out which members have the "
        "correct data. Only then run 'coord alarm disarm'"
    ),
}
_CONNECTION_HINTS: Final[Mapping[ConnectionCause, str]] = {
    ConnectionCause.TLS_REQUIRED: (
        "the node requires TLS: specify the cluster's profile with --profile or COORD_PROFILE, or its CA with --cacert"
    ),
    ConnectionCause.TLS_UNSUPPORTED: (
        "if that port does not use TLS, use an http:// endpoint, and leave out --cacert and the profile"
    ),
    ConnectionCause.CERTIFICATE_REFUSED: (
        "check the certificate with 'coord cert show FILE'; specify the files to use with --profile, or with "
        "--cacert, --cert and --key"
    ),
    ConnectionCause.CERTIFICATE_REQUIRED: (
        "provide a client certificate with --cert and --key, or in a profile; if the endpoint is a peer port, use "
        "the client port instead"
    ),
    ConnectionCause.FORBIDDEN: (
        "access was denied: configure the node, or the proxy in front of it, to allow this client"
    ),
    ConnectionCause.OTHER_PROTOCOL: (
        "the endpoint is not a coord client port: specify one with --endpoints; the default port is 7379"
    ),
    ConnectionCause.OTHER_CLUSTER: (
        "list only members of one cluster in --endpoints; if a node has lost its data, restore that data"
    ),
}
"""The hint for each cause of a failed connection. If endpoints failed for different causes, the first match here is
used, because these causes do not go away by themselves."""
_ABSENT_HINT: Final = (
    "is a node running at that address? Start one with 'coord serve', or specify other nodes with --endpoints, "
    "COORD_ENDPOINTS or COORD_PROFILE"
)


def describe_error(error: ApiError | ClientError) -> tuple[str, str]:
    """Return the text of `error` as etcdctl prints it, and a hint what to do, which may be empty."""
    if isinstance(error, Compacted):
        oldest = error.compact_revision
        return error.text, f"the oldest revision that can still be read is {oldest}" if oldest else ""
    if isinstance(error, OutcomeUnknown):
        return error.text, "the request may have been applied: check that before you send it again"
    if isinstance(error, FenceLost):
        return error.text, "the write was refused: its lock is no longer held, or is in another namespace or cluster"
    if isinstance(error, DeadlineExceeded):
        return "context deadline exceeded", f"{error.text}; to wait longer, raise --command-timeout"
    if isinstance(error, ConnectionFailed):
        hints = (hint for cause, hint in _CONNECTION_HINTS.items() if cause in error.causes.values())
        return str(error), next(hints, _ABSENT_HINT)
    if isinstance(error, ApiError):
        return error.text, _HINTS.get(error.kind, "")
    return str(error), ""


@contextmanager
def file_errors() -> Iterator[None]:
    """Turn errors of files, disks and configuration into `CommandError`."""
    try:
        yield
    except NodeError as error:
        raise CommandError(str(error)) from error
    except BrokenPipeError:
        raise
    except OSError as error:
        where = f"{error.filename}: " if error.filename else ""
        raise CommandError(f"{where}{error.strerror or error}") from error
