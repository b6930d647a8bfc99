"""The `jsonl` format, which etcdctl lacks: one JSON object per line for each key, event, lease, member or endpoint.

Keys and values are plain text if they are valid UTF-8. Otherwise they appear as `key_base64` or `value_base64`. Ids of
leases and members are hexadecimal, which is the form that commands accept.
"""

# ruff: noqa: D102  # `Printer` documents the methods
from __future__ import annotations

from base64 import b64encode
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from coord.cli.output.json import document, flat_documents, instance_object, registration_object
from coord.cli.output.locks import holder_object
from coord.cli.output.printer import (
    EndpointHash,
    EndpointStatus,
    RegistrationUpdate,
    Report,
    ServiceUpdate,
    WatchEvents,
)
from coord.client import responses as r
from coord.protocol.entries import Member
from coord.types import Event, KeyValue, LeaseId


class JsonLinesPrinter:
    """Prints one JSON object per line."""

    def put(self, response: r.PutResponse) -> bytes:
        return document(_put(response))

    def get(self, response: r.RangeResponse) -> bytes:
        if not response.kvs and response.count:
            return document({"count": response.count})
        return flat_documents([_pair(pair) for pair in response.kvs])

    def get_pages(self, pages: Iterable[r.RangeResponse]) -> Iterator[bytes]:
        return map(self.get, pages)

    def delete(self, response: r.DeleteResponse) -> bytes:
        head = {"deleted": response.deleted, "revision": response.header.revision}
        return flat_documents([head, *(_pair(pair) for pair in response.prev_kvs)])

    def txn(self, response: r.TxnResponse) -> bytes:
        head = {"succeeded": response.succeeded, "revision": response.header.revision}
        return _lines([head, *(_answer(each) for each in response.responses)])

    def watch(self, events: WatchEvents) -> bytes:
        if events.canceled:
            return document({"type": "CANCELED", "compact_revision": events.compact_revision})
        return flat_documents([_event(event) for event in events.batch.events]) or document(
            {"type": "PROGRESS", "revision": events.batch.revision}
        )

    def grant(self, response: r.LeaseGrantResponse) -> bytes:
        return document({"id": f"{response.id:016x}", "ttl": response.ttl_s})

    def revoke(self, lease: LeaseId, response: r.LeaseRevokeResponse) -> bytes:
        return document({"id": f"{lease:016x}", "revoked": True})

    def keep_alive(self, response: r.LeaseKeepAliveResponse) -> bytes:
        return document({"id": f"{response.id:016x}", "ttl": response.ttl_s})

    def time_to_live(self, response: r.LeaseTimeToLiveResponse, keys: bool) -> bytes:
        line: dict[str, Any] = {
            "id": f"{response.id:016x}",
            "ttl": response.ttl_s,
            "granted_ttl": response.granted_ttl_s,
        }
        if response.holder is not None:
            line["holder"] = holder_object(response.holder)
        if keys:
            line["keys"] = [key.decode("utf-8", "backslashreplace") for key in response.keys]
        return document(line)

    def leases(self, response: r.LeaseLeasesResponse) -> bytes:
        return _lines({"id": f"{lease:016x}"} for lease in response.leases)

    def member_list(self, response: r.MemberListResponse) -> bytes:
        return _lines(_member(member) for member in response.members)

    def member_add(self, name: str, response: r.MemberAddResponse) -> bytes:
        return document(_member(response.member) | {"name": name, "added": True})

    def member_remove(self, ids: Sequence[int], response: r.MemberRemoveResponse) -> bytes:
        return _lines({"id": f"{member_id:x}", "removed": True} for member_id in ids)

    def member_update(self, member_id: int, response: r.MemberUpdateResponse) -> bytes:
        return _lines(_member(member) for member in response.members if member.id == member_id)

    def member_promote(self, member_id: int, response: r.MemberPromoteResponse) -> bytes:
        return _lines(_member(member) for member in response.members if member.id == member_id)

    def move_leader(self, before: int, response: r.MoveLeaderResponse) -> bytes:
        return document({"leader": f"{response.leader_id:x}", "before": f"{before:x}"})

    def alarms(self, response: r.AlarmResponse) -> bytes:
        return _lines({"member": f"{each.member_id:x}", "alarm": each.alarm.name} for each in response.alarms)

    def health(self, healths: Sequence[r.Health]) -> bytes:
        return _lines(
            {
                "endpoint": each.endpoint,
                "health": each.is_healthy,
                "took_ms": round(each.took_s * 1000, 3),
                "error": each.error,
            }
            for each in healths
        )

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        return _lines(
            {
                "endpoint": each.endpoint,
                "id": f"{each.status.header.member_id:x}",
                "version": each.status.version,
                "db_size": each.status.db_size,
                "db_size_in_use": each.status.db_size_in_use,
                "db_size_quota": each.status.db_size_quota,
                "is_leader": each.status.leader_id == each.status.header.member_id,
                "is_learner": each.status.is_learner,
                "revision": each.status.header.revision,
                "raft_term": each.status.raft_term,
                "raft_index": each.status.raft_index,
                "raft_applied_index": each.status.raft_applied_index,
                "backup_age_s": each.status.backup_age_s,
                "plain_links": each.status.plain_links,
                "state": each.status.state,
                "errors": each.status.errors,
            }
            for each in statuses
        )

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        return _lines(
            {
                "endpoint": each.endpoint,
                "hash": each.answer.hash,
                "compact_revision": each.answer.compact_revision,
                "hash_revision": each.answer.hash_revision,
            }
            for each in hashes
        )

    def registration(self, update: RegistrationUpdate) -> bytes:
        return document(registration_object(update))

    def instances(self, update: ServiceUpdate) -> bytes:
        return _lines(instance_object(one) for one in update.instances)

    def changes(self, update: ServiceUpdate) -> bytes:
        gone = [{"type": "DOWN", "address": one.address} for one in update.gone]
        return _lines([*gone, *({"type": "UP"} | instance_object(one) for one in update.came)])

    def auth_change(self, text: str, response: r.AuthResponse) -> bytes:
        return document({"done": text})

    def auth_status(self, response: r.AuthStatusResponse) -> bytes:
        return document({"enabled": response.enabled, "auth_revision": response.revision})

    def names(self, what: str, response: r.NamesResponse) -> bytes:
        return _lines({"name": name} for name in response.names)

    def user(self, name: str, response: r.NamesResponse) -> bytes:
        return document({"user": name, "roles": response.names})

    def role(self, name: str, response: r.RoleResponse) -> bytes:
        permissions = [
            {"type": one.type.name.lower(), **text_field("key", one.key), **text_field("range_end", one.range_end)}
            for one in response.permissions
        ]
        return document({"role": name, "permissions": permissions})

    def report(self, report: Report) -> bytes:
        return _lines([*report.objects(), dict(report.summary)])


def _lines(objects: Iterable[dict[str, Any]]) -> bytes:
    return b"".join(document(each) for each in objects)


def text_field(name: str, data: bytes) -> dict[str, str]:
    """Return `{name: text}` if `data` is valid UTF-8, and otherwise its base64 under the key `<name>_base64`."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def _member(member: Member) -> dict[str, Any]:
    return {
        "id": f"{member.id:x}",
        "name": member.name,
        "peer_urls": list(member.peer_urls),
        "client_urls": list(member.client_urls),
        "is_learner": member.is_learner,
        "becomes_voter": member.becomes_voter,
    }


def _pair(pair: KeyValue) -> dict[str, Any]:
    key, create_revision, mod_revision, version, lease, value = pair
    fields: dict[str, Any] = text_field("key", key) | text_field("value", value)
    fields["create_revision"] = create_revision
    fields["mod_revision"] = mod_revision
    fields["version"] = version
    if lease:
        fields["lease"] = f"{lease:016x}"
    return fields


def _event(event: Event) -> dict[str, Any]:
    line: dict[str, Any] = {"type": event.type.name, "revision": event.kv.mod_revision}
    if event.kv.version:
        line |= _pair(event.kv)
    else:
        line |= text_field("key", event.kv.key)
    return line | ({"prev_kv": _pair(event.prev_kv)} if event.prev_kv else {})


def _put(response: r.PutResponse) -> dict[str, Any]:
    prev = {"prev_kv": _pair(response.prev_kv)} if response.prev_kv else {}
    return {"revision": response.header.revision, **prev}


def _answer(response: r.PutResponse | r.DeleteResponse | r.RangeResponse | r.TxnResponse) -> dict[str, Any]:
    if isinstance(response, r.PutResponse):
        return {"op": "put", **_put(response)}
    if isinstance(response, r.DeleteResponse):
        return {"op": "del", "deleted": response.deleted, "prev_kvs": [_pair(kv) for kv in response.prev_kvs]}
    if isinstance(response, r.RangeResponse):
        return {"op": "get", "count": response.count, "kvs": [_pair(kv) for kv in response.kvs]}
    inner = [_answer(each) for each in response.responses]
    return {"op": "txn", "succeeded": response.succeeded, "responses": inner}
