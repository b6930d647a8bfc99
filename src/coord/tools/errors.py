"""`CommandError`, which ends a command with a message and an exit status, and the hints for errors of a cluster."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import Final

from coord.errors import ApiError, ClientError, Compacted, ConnectionFailed, DeadlineExceeded, NodeError, OutcomeUnknown

EXIT_ERROR: Final = 1
"""The request failed, or a flag is wrong."""
EXIT_CONNECTION: Final = 2
"""A lease command could not be served."""
EXIT_INPUT: Final = 3
"""What was read from standard input is wrong."""
EXIT_FEATURE: Final = 4
"""A flag has a value that does not exist, or that this command cannot do."""
EXIT_INTERRUPTED: Final = 5
"""The node ended a watch."""
EXIT_ARGUMENTS: Final = 128
"""The arguments are wrong."""
SHOWN_MAX: Final = 4_000
"""The most characters in a line of an error. It can quote input of any size."""


class CommandError(Exception):
    """Ends the command: `Error: text` and `hint` go to stderr, `status` is the exit status.

    An empty `text` prints nothing, for failures that were reported already.
    """

    def __init__(self, text: str, *, status: int = EXIT_ERROR, hint: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.status = status
        self.hint = hint


def bad_arguments(text: str, hint: str = "") -> CommandError:
    """Return the error for a command line with wrong arguments."""
    return CommandError(text, status=EXIT_ARGUMENTS, hint=hint)


_HINTS: Final[Mapping[str, str]] = {
    "etcdserver: mvcc: required revision is a future revision": (
        "the store has not reached it; leave the revision out to read the newest"
    ),
    "etcdserver: requested lease not found": (
        "it has expired, was revoked, or never existed; 'coord lease list' shows all leases"
    ),
    "etcdserver: lease already exists": "leave the id out, and the node chooses one",
    "etcdserver: too large lease TTL": "a TTL is at most 9000000000 seconds",
    "etcdserver: key is not provided": "an empty key works only with --prefix or --from-key: every key",
    "etcdserver: key not found": "--ignore-value and --ignore-lease need a key that exists; put it with a value",
    "etcdserver: lease is provided": "give --lease or --ignore-lease, not both",
    "etcdserver: duplicate key given in txn request": "a transaction may write each key once",
    "etcdserver: too many operations in txn request": "split it, or raise the nodes' --max-txn-ops",
    "etcdserver: request is too large": "split it, or raise the nodes' --max-request-bytes",
    "etcdserver: mvcc: database space exceeded": (
        "'coord alarm list' names the members without space. If a disk is full, free space on it. At the quota, "
        "run 'coord del' and 'coord compaction'. The alarm then clears by itself"
    ),
    "etcdserver: too many requests": "the node is overloaded; try again later",
    "etcdserver: no leader": (
        "too few members live or reach each other; see 'coord endpoint status', or 'coord recover' if most are lost"
    ),
    "etcdserver: member is not current": "name other members with --endpoints; 'coord top' shows which ones serve",
    "etcdserver: server stopped": "the node is stopping; name others with --endpoints",
    "etcdserver: request timed out": "nothing was changed; try again, and see 'coord endpoint status'",
    "etcdserver: request timed out, leader transfer took too long": (
        "the new leader must be up and have caught up; see 'coord endpoint status --cluster'"
    ),
    "etcdserver: bad leader transferee": (
        "the new leader must be a voter that is up; see 'coord endpoint status --cluster'"
    ),
    "etcdserver: member not found": "'coord member list' prints the ids",
    "etcdserver: given member URLs are invalid": "peer URLs look like http://10.0.0.4:7380; give each once",
    "etcdserver: Peer URLs already exists": "another member is reached there: remove it first, or choose another URL",
    "etcdserver: too many learner members in cluster": "promote or remove one of them first",
    "etcdserver: unhealthy cluster": "start the members that are down, or remove them; see 'coord member list'",
    "etcdserver: re-configuration failed due to not enough started members": (
        "too few of the future voters have ever started; see 'coord member list'"
    ),
    "etcdserver: can only promote a learner member": "it votes already",
    "etcdserver: can only promote a learner member which is in sync with leader": (
        "start it, and give it time to catch up; see 'coord endpoint status --cluster'"
    ),
    "etcdserver: user name is empty": "authentication is enabled: log in with --user, or COORD_USER",
    "etcdserver: authentication failed, invalid user ID or password": "'coord user passwd' sets another password",
    "etcdserver: permission denied": "'coord role grant-permission' allows more",
    "etcdserver: root user does not exist": "add it first: 'coord user add root'",
    "etcdserver: invalid auth management": "root stays while authentication is enabled: run 'coord auth disable' first",
    "etcdserver: corrupt cluster": (
        "members differ: 'coord alarm list' names those to replace; 'coord alarm disarm' allows writes again"
    ),
}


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
        text = str(error)
        if "certificate" in text or "TLS" in text:
            return (
                text,
                "'coord cert show FILE' checks a certificate; --cacert, --cert and --key name files",
            )
        return text, "is a node running there? 'coord serve' starts one, --endpoints names others"
    if isinstance(error, ApiError) and " needs the role " in error.text:
        return error.text, "log in as a user with that role; 'coord user grant-role' gives it"
    if isinstance(error, ApiError):
        # What follows etcd's text, as in "etcdserver: no leader: n1 waits for n2", is the reason.
        return error.text, _HINTS.get(error.text) or _HINTS.get(": ".join(error.text.split(": ")[:2]), "")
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
