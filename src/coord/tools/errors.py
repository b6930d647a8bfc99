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


_HINTS: Final[Mapping[Kind, str]] = {
    Kind.FUTURE_REVISION: ("the store has not reached it; leave the revision out to read the newest"),
    Kind.LEASE_NOT_FOUND: ("it has expired, was revoked, or never existed; 'coord lease list' shows all leases"),
    Kind.LEASE_EXISTS: "leave the id out, and the node chooses one",
    Kind.LEASE_TTL_TOO_LARGE: "a TTL is at most 9000000000 seconds",
    Kind.EMPTY_KEY: "an empty key works only with --prefix or --from-key: every key",
    Kind.KEY_NOT_FOUND: "--ignore-value and --ignore-lease need a key that exists; put it with a value",
    Kind.LEASE_PROVIDED: "give --lease or --ignore-lease, not both",
    Kind.DUPLICATE_KEY: "a transaction may write each key once",
    Kind.TOO_MANY_OPS: "split it, or raise the nodes' --max-txn-ops",
    Kind.REQUEST_TOO_LARGE: "split it, or raise the nodes' --max-request-bytes",
    Kind.NO_SPACE: (
        "'coord alarm list' names the members without space. If a disk is full, enlarge it, or free space outside the "
        "data directory. At the quota, raise --quota-backend-bytes, or run 'coord del' for keys that nobody needs, and "
        "'coord compaction'. The alarm then clears by itself"
    ),
    Kind.TOO_MANY_REQUESTS: "try again later; unless this is a limit of your user, the node is overloaded",
    Kind.NO_LEADER: (
        "too few members live or reach each other; see 'coord endpoint status'. "
        "Run 'coord recover' only if most are lost for good"
    ),
    Kind.NOT_CURRENT: "name other members with --endpoints; 'coord top' shows which ones serve",
    Kind.SERVER_STOPPED: "the node is stopping; name others with --endpoints",
    Kind.TIMED_OUT: "nothing was changed; try again, and see 'coord endpoint status'",
    Kind.TRANSFER_TIMED_OUT: ("the new leader must be up and have caught up; see 'coord endpoint status --cluster'"),
    Kind.BAD_TRANSFEREE: ("the new leader must be a voter that is up; see 'coord endpoint status --cluster'"),
    Kind.MEMBER_NOT_FOUND: "'coord member list' prints the names and ids",
    Kind.BAD_MEMBER_URLS: "peer URLs look like http://10.0.0.4:7380; give each once",
    Kind.PEER_URL_EXISTS: "another member is reached there: choose another URL, or remove it if it is lost for good",
    Kind.TOO_MANY_LEARNERS: "promote or remove one of them first",
    Kind.UNHEALTHY: "start the members that are down, or remove those that are lost for good; see 'coord member list'",
    Kind.TOO_FEW_STARTED: ("too few of the future voters have ever started; see 'coord member list'"),
    Kind.NOT_A_LEARNER: "it votes already",
    Kind.LEARNER_NOT_READY: ("start it, and give it time to catch up; see 'coord endpoint status --cluster'"),
    Kind.NO_LOGIN: "authentication is enabled: log in with --user, or COORD_USER, or name a profile in COORD_PROFILE",
    Kind.WRONG_PASSWORD: "'coord user passwd' sets another password",
    Kind.PERMISSION_DENIED: "'coord role grant-permission' allows more",
    Kind.ROLE_NEEDED: "log in as a user with that role; 'coord user grant-role' gives it",
    Kind.NO_ROOT_USER: "add it first: 'coord user add root'",
    Kind.AUTH_NEEDS_ROOT: (
        "root stays while authentication is enabled. 'coord user passwd root' changes its password. "
        "After 'coord auth disable', every client could read and change everything"
    ),
    Kind.CORRUPT: (
        "members differ: 'coord alarm list' names them. Replace a minority that differs, and keep a copy of its data. "
        "If half or more are named, first find out which is right. Only then run 'coord alarm disarm'"
    ),
}
_CONNECTION_HINTS: Final[Mapping[ConnectionCause, str]] = {
    ConnectionCause.TLS_REQUIRED: "name the cluster's profile with --profile or COORD_PROFILE, or its CA with --cacert",
    ConnectionCause.TLS_UNSUPPORTED: "if that port has no TLS, write http://, and leave out --cacert and the profile",
    ConnectionCause.CERTIFICATE_REFUSED: (
        "'coord cert show FILE' checks a certificate; --profile, or --cacert, --cert and --key name files"
    ),
    ConnectionCause.CERTIFICATE_REQUIRED: (
        "give a certificate with --cert and --key, or in a profile; if that is a peer port, name the client port"
    ),
    ConnectionCause.FORBIDDEN: "the node, or a proxy before it, must allow this client",
    ConnectionCause.OTHER_PROTOCOL: "that is no client port of coord: name one with --endpoints; the default is 7379",
    ConnectionCause.OTHER_CLUSTER: (
        "name only members of one cluster with --endpoints; if a node has lost its data, bring the data back"
    ),
}
"""The hint for each cause of a failed connection. If endpoints failed for different causes, the first match here is
used, because these causes do not go away by themselves."""
_ABSENT_HINT: Final = (
    "is a node running there? 'coord serve' starts one, --endpoints names others, and so does COORD_PROFILE"
)


def describe_error(error: ApiError | ClientError) -> tuple[str, str]:
    """Return the text of `error` as etcdctl prints it, and a hint what to do, which may be empty."""
    if isinstance(error, Compacted):
        oldest = error.compact_revision
        return error.text, f"the oldest revision that can still be read is {oldest}" if oldest else ""
    if isinstance(error, OutcomeUnknown):
        return error.text, "see whether it happened before you send it again"
    if isinstance(error, DeadlineExceeded):
        return "context deadline exceeded", f"{error.text}; --command-timeout allows for more"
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
