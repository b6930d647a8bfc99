"""The `Printer` protocol. A printer formats responses as bytes, and the command writes those to stdout."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from coord.client import responses as r
from coord.text.printable import printable
from coord.types import LeaseId

if TYPE_CHECKING:
    from coord.client.recipes.registration.instances import Instance


class WatchEvents(NamedTuple):
    """One response of a watch: the events of one revision, or none for a progress notification.

    `canceled` means that the watch has ended. A `compact_revision` above 0 means that it ended because the next
    revision that it needed was compacted.
    """

    header: r.Header
    batch: r.Batch
    canceled: bool = False
    compact_revision: int = 0


class EndpointStatus(NamedTuple):
    """An endpoint, and the status of its node."""

    endpoint: str
    status: r.StatusResponse


class EndpointHash(NamedTuple):
    """An endpoint, and the hash of the key-value history that its node reported."""

    endpoint: str
    answer: r.HashKVResponse


class RegistrationUpdate(NamedTuple):
    """Whether an instance is registered now, and if not, why."""

    service: str
    instance: Instance
    is_registered: bool
    why_not: str


class ServiceUpdate(NamedTuple):
    """The instances of a service. `came` are the new and changed ones, and `gone` the removed ones."""

    instances: Sequence[Instance]
    came: Sequence[Instance]
    gone: Sequence[Instance]


class Report(NamedTuple):
    """The result of a command that has no `Printer` method of its own, in a form that every output format can print.

    It has optional table rows, a `summary` for the machine-readable formats, and sentences (`words`) for the
    human-readable ones.
    """

    name: str
    """A plural noun for the rows, such as "keys". The `json` format uses it as the key of the list of rows."""
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    summary: Mapping[str, Any]
    words: Sequence[str]
    items: list[dict[str, Any]] | None = None
    """One dict for each row, with exact values, for the machine-readable formats. If this is set, `rows` are used only
    by the human-readable formats, and `simple` prints them in aligned columns instead of separated by commas."""

    def objects(self) -> list[dict[str, Any]]:
        """Return the report's rows as dicts, for the machine-readable output formats."""
        names = [column.lower().replace(" ", "_") for column in self.columns]
        return [dict(zip(names, row, strict=True)) for row in self.rows] if self.items is None else self.items


class Printer(Protocol):
    """One output format. Each method returns the complete lines to print for one kind of response."""

    def put(self, response: r.PutResponse) -> bytes:
        """Format the response to a put request."""

    def get(self, response: r.RangeResponse) -> bytes:
        """Format the keys and values that a range request returned."""

    def get_pages(self, pages: Iterable[r.RangeResponse]) -> Iterator[bytes]:
        """Show a range that is read in pages.

        Joined together, the pieces equal what `get` shows for the whole range.
        """

    def delete(self, response: r.DeleteResponse) -> bytes:
        """Format the response to a delete request."""

    def txn(self, response: r.TxnResponse) -> bytes:
        """Show a transaction."""

    def watch(self, events: WatchEvents) -> bytes:
        """Show one response of a watch: events, a progress notification or a cancellation."""

    def grant(self, response: r.LeaseGrantResponse) -> bytes:
        """Show a new lease."""

    def revoke(self, lease: LeaseId, response: r.LeaseRevokeResponse) -> bytes:
        """Show that a lease was revoked."""

    def keep_alive(self, response: r.LeaseKeepAliveResponse) -> bytes:
        """Show the response to a lease renewal."""

    def time_to_live(self, response: r.LeaseTimeToLiveResponse, keys: bool) -> bytes:
        """Show the remaining TTL of a lease, and its attached keys if `keys` is set."""

    def leases(self, response: r.LeaseLeasesResponse) -> bytes:
        """Show all leases."""

    def member_list(self, response: r.MemberListResponse) -> bytes:
        """Show the members."""

    def member_add(self, name: str, response: r.MemberAddResponse) -> bytes:
        """Show that a member was added. `name` is the name that it should be started with."""

    def member_remove(self, ids: Sequence[int], response: r.MemberRemoveResponse) -> bytes:
        """Show the removed members."""

    def member_update(self, member_id: int, response: r.MemberUpdateResponse) -> bytes:
        """Show that a member's peer URLs were updated."""

    def member_promote(self, member_id: int, response: r.MemberPromoteResponse) -> bytes:
        """Show that a learner was promoted to a voting member."""

    def move_leader(self, before: int, response: r.MoveLeaderResponse) -> bytes:
        """Show a leadership transfer. `before` is the id of the previous leader."""

    def alarms(self, response: r.AlarmResponse) -> bytes:
        """Show alarms."""

    def health(self, healths: Sequence[r.Health]) -> bytes:
        """Show whether each endpoint is healthy."""

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        """Show the status of the nodes."""

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        """Show the hashes of the nodes' histories."""

    def registration(self, update: RegistrationUpdate) -> bytes:
        """Show that an instance is registered, or deregistered."""

    def instances(self, update: ServiceUpdate) -> bytes:
        """Show the instances of a service."""

    def changes(self, update: ServiceUpdate) -> bytes:
        """Show which instances of a service were added, changed or removed."""

    def report(self, report: Report) -> bytes:
        """Format the result of a command without a method of its own: table rows, with a summary or sentences."""

    def auth_change(self, text: str, response: r.AuthResponse) -> bytes:
        """Show a change of users or roles, which `text` describes."""

    def auth_status(self, response: r.AuthStatusResponse) -> bytes:
        """Show whether authentication is enabled."""

    def names(self, what: str, response: r.NamesResponse) -> bytes:
        """Show a list of user names or role names. `what` is "users" or "roles"."""

    def user(self, name: str, response: r.NamesResponse) -> bytes:
        """Show a user with its roles."""

    def role(self, name: str, response: r.RoleResponse) -> bytes:
        """Show what a role allows."""


def text_lines(lines: Iterable[str]) -> bytes:
    """Encode the lines, each followed by a newline.

    Control characters other than tabs are escaped, so that data can neither add line breaks nor control a terminal.
    """
    return "".join("\t".join(map(printable, line.split("\t"))) + "\n" for line in lines).encode()
