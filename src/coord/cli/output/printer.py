"""The `Printer` protocol: responses in, bytes out. The commands do the writing."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from coord.client import responses as r
from coord.helpers.printable import printable
from coord.types import LeaseId

if TYPE_CHECKING:
    from coord.client.recipes.views.discovery.instances import Instance


class WatchEvents(NamedTuple):
    """One response of a watch: the events of one revision, or none for a progress notification.

    `canceled` ends the watch. `compact_revision` above 0 says that its next revision is compacted.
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
    """An endpoint, and the hash of the history there."""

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
    """The result of a command that etcdctl lacks: rows, a summary for programs, and sentences for people."""

    name: str
    """What the rows are, all together."""
    columns: Sequence[str]
    rows: Sequence[Sequence[str]]
    summary: Mapping[str, Any]
    words: Sequence[str]
    items: list[dict[str, Any]] | None = None
    """Exact values for programs. With them, `rows` are only for people, and `simple` aligns them."""

    def objects(self) -> list[dict[str, Any]]:
        """Return an object for each row."""
        names = [column.lower().replace(" ", "_") for column in self.columns]
        return [dict(zip(names, row, strict=True)) for row in self.rows] if self.items is None else self.items


class Printer(Protocol):
    """One format. Every method returns what is to be printed, whole lines."""

    def put(self, response: r.PutResponse) -> bytes:
        """Show a put."""

    def get(self, response: r.RangeResponse) -> bytes:
        """Show a range."""

    def get_pages(self, pages: Iterable[r.RangeResponse]) -> Iterator[bytes]:
        """Show a range that comes in pages: together the same as `get` of the whole."""

    def delete(self, response: r.DeleteResponse) -> bytes:
        """Show a delete."""

    def txn(self, response: r.TxnResponse) -> bytes:
        """Show a transaction."""

    def watch(self, events: WatchEvents) -> bytes:
        """Show what a watch got."""

    def grant(self, response: r.LeaseGrantResponse) -> bytes:
        """Show a new lease."""

    def revoke(self, lease: LeaseId, response: r.LeaseRevokeResponse) -> bytes:
        """Show the end of a lease."""

    def keep_alive(self, response: r.LeaseKeepAliveResponse) -> bytes:
        """Show a renewal."""

    def time_to_live(self, response: r.LeaseTimeToLiveResponse, keys: bool) -> bytes:
        """Show what is left of a lease, with its keys if they were asked for."""

    def leases(self, response: r.LeaseLeasesResponse) -> bytes:
        """Show all leases."""

    def member_list(self, response: r.MemberListResponse) -> bytes:
        """Show the members."""

    def member_add(self, name: str, response: r.MemberAddResponse) -> bytes:
        """Show a new member, which is to be called `name`."""

    def member_remove(self, ids: Sequence[int], response: r.MemberRemoveResponse) -> bytes:
        """Show the removed members."""

    def member_update(self, member_id: int, response: r.MemberUpdateResponse) -> bytes:
        """Show a member with other peer URLs."""

    def member_promote(self, member_id: int, response: r.MemberPromoteResponse) -> bytes:
        """Show a learner that votes now."""

    def move_leader(self, before: int, response: r.MoveLeaderResponse) -> bytes:
        """Show who leads, and who did `before`."""

    def alarms(self, response: r.AlarmResponse) -> bytes:
        """Show alarms."""

    def health(self, healths: Sequence[r.Health]) -> bytes:
        """Show which endpoints serve."""

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        """Show the status of the nodes."""

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        """Show the hashes of the nodes' histories."""

    def registration(self, update: RegistrationUpdate) -> bytes:
        """Show that an instance is registered, or deregistered."""

    def instances(self, update: ServiceUpdate) -> bytes:
        """Show the instances of a service."""

    def changes(self, update: ServiceUpdate) -> bytes:
        """Show how the instances have changed."""

    def report(self, report: Report) -> bytes:
        """Show a report."""

    def auth_change(self, text: str, response: r.AuthResponse) -> bytes:
        """Show a change of users or roles, which `text` describes."""

    def auth_status(self, response: r.AuthStatusResponse) -> bytes:
        """Show whether authentication is enabled."""

    def names(self, what: str, response: r.NamesResponse) -> bytes:
        """Show names of `users` or `roles`."""

    def user(self, name: str, response: r.NamesResponse) -> bytes:
        """Show a user with its roles."""

    def role(self, name: str, response: r.RoleResponse) -> bytes:
        """Show what a role allows."""


def text_lines(lines: Iterable[str]) -> bytes:
    """Return the lines as bytes, each ended. Nothing in a line can end it, or control a terminal. Tabs stay."""
    return "".join("\t".join(map(printable, line.split("\t"))) + "\n" for line in lines).encode()
