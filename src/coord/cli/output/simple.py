"""The `simple` format: raw keys and values, each on its own line, and short sentences for other responses."""

# ruff: noqa: D102  # `Printer` documents the methods
from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from attrs import frozen

from coord.cli.output import rows
from coord.cli.output.printer import (
    EndpointHash,
    EndpointStatus,
    RegistrationUpdate,
    Report,
    ServiceUpdate,
    WatchEvents,
    text_lines,
)
from coord.cli.output.table import align
from coord.client import responses as r
from coord.text.printable import printable
from coord.text.quoting import quote
from coord.text.shell import for_shell
from coord.types import KeyValue, LeaseId, PermissionType, prefix_end

if TYPE_CHECKING:
    from coord.client.recipes.registration.instances import Instance

_CONTROLS: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\udc80-\udcff]+")
"""Matches control characters other than tab and line feed, those that reorder text, and bytes that are not UTF-8.
`printable` alone would also escape the spaces and joiners that ordinary text has in many languages."""


@frozen
class SimplePrinter:
    """Prints keys and values as raw bytes, or as hexadecimal escapes with `hex`. `value_only` omits the keys.

    With `is_for_terminal`, control characters are escaped, except for tabs and for the line breaks of a value.
    """

    hex: bool = False
    value_only: bool = False
    is_for_terminal: bool = False

    def put(self, response: r.PutResponse) -> bytes:
        return b"OK\n" + self._pairs([response.prev_kv] if response.prev_kv else [])

    def get(self, response: r.RangeResponse) -> bytes:
        return self._pairs(response.kvs)

    def get_pages(self, pages: Iterable[r.RangeResponse]) -> Iterator[bytes]:
        return map(self.get, pages)

    def delete(self, response: r.DeleteResponse) -> bytes:
        return b"%d\n" % response.deleted + self._pairs(response.prev_kvs)

    def txn(self, response: r.TxnResponse) -> bytes:
        out = [b"SUCCESS\n" if response.succeeded else b"FAILURE\n"]
        for each in response.responses:
            out.append(b"\n")
            if isinstance(each, r.PutResponse):
                out.append(self.put(each))
            elif isinstance(each, r.DeleteResponse):
                out.append(self.delete(each))
            elif isinstance(each, r.RangeResponse):
                out.append(self.get(each))
            else:
                out.append(self.txn(each))
        return b"".join(out)

    def watch(self, events: WatchEvents) -> bytes:
        out = []
        for event in events.batch.events:
            out.append(event.type.name.encode() + b"\n")
            out.append(self._pairs([event.prev_kv, event.kv] if event.prev_kv else [event.kv]))
        return b"".join(out)

    def grant(self, response: r.LeaseGrantResponse) -> bytes:
        return text_lines([f"lease {response.id:016x} granted with TTL({response.ttl_s}s)"])

    def revoke(self, lease: LeaseId, response: r.LeaseRevokeResponse) -> bytes:
        return text_lines([f"lease {lease:016x} revoked"])

    def keep_alive(self, response: r.LeaseKeepAliveResponse) -> bytes:
        return text_lines([f"lease {response.id:016x} keepalived with TTL({response.ttl_s})"])

    def time_to_live(self, response: r.LeaseTimeToLiveResponse, keys: bool) -> bytes:
        if response.granted_ttl_s == 0 and response.ttl_s == -1:
            return text_lines([f"lease {response.id:016x} already expired"])
        line = f"lease {response.id:016x} granted with TTL({response.granted_ttl_s}s), remaining({response.ttl_s}s)"
        if keys:
            line += f", attached keys([{b' '.join(response.keys).decode('utf-8', 'surrogateescape')}])"
        return text_lines([line])

    def leases(self, response: r.LeaseLeasesResponse) -> bytes:
        return text_lines([f"found {len(response.leases)} leases", *(f"{lease:016x}" for lease in response.leases)])

    def member_list(self, response: r.MemberListResponse) -> bytes:
        return _comma_lines(rows.member_rows(response))

    def member_add(self, name: str, response: r.MemberAddResponse) -> bytes:
        # Other members that never started have no name yet, so they cannot appear in COORD_INITIAL_CLUSTER.
        known = [member for member in response.members if member.name or member.id == response.member.id]
        cluster = [f"{member.name or name}={url}" for member in known for url in member.peer_urls]
        return text_lines(
            [
                _changed(response.member.id, "added to", response.header),
                "",
                f"COORD_NAME={_assigned(name)}",
                f"COORD_INITIAL_CLUSTER={_assigned(','.join(cluster))}",
                f"COORD_INITIAL_ADVERTISE_PEER_URLS={_assigned(','.join(response.member.peer_urls))}",
                'COORD_INITIAL_CLUSTER_STATE="existing"',
            ]
        )

    def member_remove(self, ids: Sequence[int], response: r.MemberRemoveResponse) -> bytes:
        return text_lines([_changed(member_id, "removed from", response.header) for member_id in ids])

    def member_update(self, member_id: int, response: r.MemberUpdateResponse) -> bytes:
        return text_lines([_changed(member_id, "updated in", response.header)])

    def member_promote(self, member_id: int, response: r.MemberPromoteResponse) -> bytes:
        return text_lines([_changed(member_id, "promoted in", response.header)])

    def move_leader(self, before: int, response: r.MoveLeaderResponse) -> bytes:
        return text_lines([f"Leadership transferred from {before:x} to {response.leader_id:x}"])

    def alarms(self, response: r.AlarmResponse) -> bytes:
        return text_lines([f"memberID:{each.member_id:x} alarm:{each.alarm.name} " for each in response.alarms])

    def health(self, healths: Sequence[r.Health]) -> bytes:
        """Show a sentence for each endpoint; the command sends it to stderr, as etcdctl does."""
        return text_lines(
            [
                f"{each.endpoint} is healthy: successfully committed proposal: took = {rows.took(each)}"
                if each.is_healthy
                else f"{each.endpoint} is unhealthy: failed to commit proposal: {each.error}"
                for each in healths
            ]
        )

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        return _comma_lines(rows.status_rows(statuses))

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        return _comma_lines(rows.hash_rows(hashes))

    def registration(self, update: RegistrationUpdate) -> bytes:
        address = update.instance.address
        if update.is_registered:
            return text_lines([f"registered {address} as {update.instance.key.decode(errors='backslashreplace')}"])
        return text_lines([f"withdrawn {address}: {update.why_not}"])

    def instances(self, update: ServiceUpdate) -> bytes:
        return text_lines([_instance(one) for one in update.instances])

    def changes(self, update: ServiceUpdate) -> bytes:
        return text_lines(
            [*(f"- {one.address}" for one in update.gone), *(f"+ {_instance(one)}" for one in update.came)]
        )

    def report(self, report: Report) -> bytes:
        table = _comma_lines(report.rows) if report.items is None else text_lines(align(report.columns, report.rows))
        return table + text_lines(report.words)

    def auth_change(self, text: str, response: r.AuthResponse) -> bytes:
        return text_lines([text])

    def auth_status(self, response: r.AuthStatusResponse) -> bytes:
        enabled = str(response.enabled).lower()
        return text_lines([f"Authentication Status: {enabled}", f"AuthRevision: {response.revision}"])

    def names(self, what: str, response: r.NamesResponse) -> bytes:
        return text_lines(response.names)

    def user(self, name: str, response: r.NamesResponse) -> bytes:
        return text_lines([f"User: {name}", f"Roles: {' '.join(response.names)}"])

    def role(self, name: str, response: r.RoleResponse) -> bytes:
        lines = [f"Role {name}"]
        for title, other in (("KV Read:", PermissionType.WRITE), ("KV Write:", PermissionType.READ)):
            lines.append(title)
            if name == "root" and not response.permissions:
                lines.append("\t[, <open ended>")
            lines += [f"\t{permitted(one)}" for one in response.permissions if one.type is not other]
        return text_lines(lines)

    def _pairs(self, pairs: Sequence[KeyValue]) -> bytes:
        out = []
        for pair in pairs:
            if not self.value_only:
                out.append(self._data(pair.key, b"\\n"))
            out.append(self._data(pair.value, b"\n"))
        return b"".join(out)

    def _data(self, data: bytes, line_break: bytes) -> bytes:
        if self.hex:
            return b"".join(b"\\x%02x" % byte for byte in data) + b"\n"
        if self.is_for_terminal:
            text = data.replace(b"\n", line_break).decode("utf-8", "surrogateescape")
            data = _CONTROLS.sub(lambda found: printable(found[0]), text).encode()
        return data + b"\n"


def permitted(permission: r.Permission) -> str:
    """Return the key or key range that a permission covers, formatted as etcdctl does."""
    start, end = (key.decode("utf-8", "surrogateescape") for key in (permission.key, permission.range_end))
    if not end:
        return start
    keys = f"[{start}, <open ended>" if end == "\0" else f"[{start}, {end})"
    is_prefix = bool(start) and prefix_end(permission.key) == permission.range_end
    return f"{keys} (prefix {start})" if is_prefix else keys


def _assigned(text: str) -> str:
    """Quote the value of a variable as etcdctl does, unless a shell would read something else in its double quotes."""
    return quote(text) if text.isprintable() and set(text).isdisjoint("$`!") else for_shell(text)


def _instance(instance: Instance) -> str:
    metadata = rows.metadata_text(instance)
    return f"{instance.address} {metadata}" if metadata else instance.address


def _changed(member_id: int, what: str, header: r.Header) -> str:
    return f"Member {member_id:16x} {what} cluster {header.cluster_id:16x}"


def _comma_lines(lines: Sequence[rows.Row]) -> bytes:
    return text_lines([", ".join(row) for row in lines])
