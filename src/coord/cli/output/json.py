"""The `json` format: the same documents as etcdctl prints, one per line, with keys and values in base64.

A field that is zero, empty or false is omitted or included exactly as etcdctl does it.
"""

# ruff: noqa: D102  # `Printer` documents the methods
from __future__ import annotations

import json
from binascii import b2a_base64
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Final

from coord.cli.output.printer import (
    EndpointHash,
    EndpointStatus,
    RegistrationUpdate,
    Report,
    ServiceUpdate,
    WatchEvents,
)
from coord.cli.output.rows import took
from coord.client import responses as r
from coord.protocol.entries import Member
from coord.types import Event, KeyValue, LeaseId

if TYPE_CHECKING:
    from coord.client.recipes.registration.instances import Instance

_ESCAPED: Final = {
    "<": "\\u003c",
    ">": "\\u003e",
    "&": "\\u0026",
    "\x7f": "\\u007f",
}


class JsonPrinter:
    """Prints one document for each answer."""

    def put(self, response: r.PutResponse) -> bytes:
        return document(_put(response, _header(response.header)))

    def get(self, response: r.RangeResponse) -> bytes:
        return document(_range(response, _header(response.header)))

    def get_pages(self, pages: Iterable[r.RangeResponse]) -> Iterator[bytes]:
        """Yield a single `RangeResponse` document in pieces, so that each page is printed as it arrives."""
        first = None
        for page in pages:
            pairs = document([_pair(pair) for pair in page.kvs]).strip(b"[]\n")
            if first is None:
                first = page
                yield document({"header": _header(page.header)}).rstrip(b"}\n") + b"}"
                yield b',"kvs":[' + pairs if pairs else b""
            else:
                yield b"," + pairs
        assert first is not None
        end = document(_filled(more=page.more, count=first.count)).removeprefix(b"{")
        yield (b"]" if first.kvs else b"") + (b"" if end == b"}\n" else b",") + end

    def delete(self, response: r.DeleteResponse) -> bytes:
        return document(_delete(response, _header(response.header)))

    def txn(self, response: r.TxnResponse) -> bytes:
        return document(_txn(response, _header(response.header)))

    def watch(self, events: WatchEvents) -> bytes:
        """Show etcdctl's `WatchResponse`.

        Its keys are capitalized Go field names, since that struct has no JSON tags.
        """
        header = _header(events.header)
        if events.canceled:
            header.pop("revision", None)
        return document(
            {
                "Header": header,
                "Events": [_event(event) for event in events.batch.events],
                "CompactRevision": events.compact_revision,
                "Canceled": events.canceled,
                "Created": False,
            }
        )

    def grant(self, response: r.LeaseGrantResponse) -> bytes:
        return document(_header(response.header) | {"ID": response.id, "TTL": response.ttl_s, "Error": ""})

    def revoke(self, lease: LeaseId, response: r.LeaseRevokeResponse) -> bytes:
        return document({"header": _header(response.header)})

    def keep_alive(self, response: r.LeaseKeepAliveResponse) -> bytes:
        return document(_header(response.header) | {"ID": response.id, "TTL": response.ttl_s})

    def time_to_live(self, response: r.LeaseTimeToLiveResponse, keys: bool) -> bytes:
        return document(
            _header(response.header)
            | {
                "id": response.id,
                "ttl": response.ttl_s,
                "granted-ttl": response.granted_ttl_s,
                "keys": [_base64(key) for key in response.keys] or None,
            }
        )

    def leases(self, response: r.LeaseLeasesResponse) -> bytes:
        return document(_header(response.header) | {"leases": [{"id": lease} for lease in response.leases]})

    def member_list(self, response: r.MemberListResponse) -> bytes:
        """Show `MemberListResponse`, whose header has no revision."""
        return document({"header": _short_header(response.header)} | _filled(members=_members(response.members)))

    def member_add(self, name: str, response: r.MemberAddResponse) -> bytes:
        return document(
            {
                "header": _short_header(response.header),
                "member": _member(response.member),
                "members": _members(response.members),
            }
        )

    def member_remove(self, ids: Sequence[int], response: r.MemberRemoveResponse) -> bytes:
        return document({"header": _short_header(response.header), "members": _members(response.members)})

    def member_update(self, member_id: int, response: r.MemberUpdateResponse) -> bytes:
        return document({"header": _short_header(response.header), "members": _members(response.members)})

    def member_promote(self, member_id: int, response: r.MemberPromoteResponse) -> bytes:
        return document({"header": _short_header(response.header), "members": _members(response.members)})

    def move_leader(self, before: int, response: r.MoveLeaderResponse) -> bytes:
        """Show an empty object, because etcd's `MoveLeaderResponse` has no fields set."""
        return document({})

    def alarms(self, response: r.AlarmResponse) -> bytes:
        alarms = [_filled(memberID=each.member_id, alarm=int(each.alarm)) for each in response.alarms]
        return document({"header": _header(response.header)} | _filled(alarms=alarms))

    def health(self, healths: Sequence[r.Health]) -> bytes:
        return document(
            [
                {"endpoint": each.endpoint, "health": each.is_healthy, "took": took(each)} | _filled(error=each.error)
                for each in healths
            ]
        )

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        return document([{"Endpoint": each.endpoint, "Status": _status(each.status)} for each in statuses])

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        return document(
            [
                {
                    "Endpoint": each.endpoint,
                    "HashKV": {"header": _header(each.answer.header)}
                    | _filled(hash=each.answer.hash, compact_revision=each.answer.compact_revision),
                }
                for each in hashes
            ]
        )

    def registration(self, update: RegistrationUpdate) -> bytes:
        """Show a service registration. etcdctl has no such output, so keys and addresses are text and not base64."""
        return document(registration_object(update))

    def instances(self, update: ServiceUpdate) -> bytes:
        return document({"instances": [instance_object(one) for one in update.instances]})

    def changes(self, update: ServiceUpdate) -> bytes:
        return self.instances(update)

    def auth_change(self, text: str, response: r.AuthResponse) -> bytes:
        return document({"header": _header(response.header)})

    def auth_status(self, response: r.AuthStatusResponse) -> bytes:
        filled = _filled(enabled=response.enabled, authRevision=response.revision)
        return document({"header": _header(response.header)} | filled)

    def names(self, what: str, response: r.NamesResponse) -> bytes:
        return document({"header": _header(response.header)} | _filled(**{what: response.names}))

    def user(self, name: str, response: r.NamesResponse) -> bytes:
        return self.names("roles", response)

    def role(self, name: str, response: r.RoleResponse) -> bytes:
        permissions = [
            _filled(permType=int(one.type), key=_base64(one.key), range_end=_base64(one.range_end))
            for one in response.permissions
        ]
        return document({"header": _header(response.header)} | _filled(perm=permissions))

    def report(self, report: Report) -> bytes:
        rows = {report.name: report.objects()} if report.columns else {}
        return document({**rows, **report.summary})


def instance_object(instance: Instance) -> dict[str, Any]:
    """Return an instance of a service as an object."""
    return {
        "address": instance.address,
        "metadata": dict(instance.metadata),
        "key": instance.key.decode("utf-8", "backslashreplace"),
        "lease": f"{instance.lease:016x}",
    }


def registration_object(update: RegistrationUpdate) -> dict[str, Any]:
    """Return a JSON object that says whether a service instance is registered, and if not, why."""
    head = {"service": update.service, "registered": update.is_registered}
    if update.is_registered:
        return head | instance_object(update.instance)
    return head | {"address": update.instance.address, "why": update.why_not}


def document(value: Any) -> bytes:
    """Return `value` as one line of JSON, escaped as Go escapes it."""
    return _escaped_lines(json.dumps(value, ensure_ascii=False, separators=(",", ":")))


def flat_documents(objects: Sequence[dict[str, Any]]) -> bytes:
    """Return the `document` of each object, several times faster. The objects must not contain arrays."""
    # Starting the encoder costs more than encoding a small object, so encode them all as one array. JSON escapes the
    # line breaks in strings, so each one in the text is a separator, and a quote follows those within an object.
    text = json.dumps(objects, ensure_ascii=False, separators=("\n", ":"))
    return _escaped_lines(text[1:-1].replace('\n"', ',"')) if objects else b""


def _escaped_lines(text: str) -> bytes:
    for char, escape in _ESCAPED.items():
        text = text.replace(char, escape)
    if not text.isascii():
        text = "\n".join(map(_for_terminal, text.split("\n")))
    return text.encode() + b"\n"


def _for_terminal(line: str) -> str:
    """Escape the control characters above ASCII. JSON allows them unescaped, but a terminal would interpret them."""
    if line.isprintable():
        return line
    return "".join(char if char.isprintable() else _escape(char) for char in line.encode("utf-8", "replace").decode())


def _escape(char: str) -> str:
    return json.dumps(char)[1:-1]


def _filled(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value}


def _header(header: r.Header) -> dict[str, Any]:
    return _filled(
        cluster_id=header.cluster_id,
        member_id=header.member_id,
        revision=header.revision,
        raft_term=header.raft_term,
    )


def _short_header(header: r.Header) -> dict[str, Any]:
    # etcd's responses to member requests have no revision in their header, so leave it out.
    return {name: value for name, value in _header(header).items() if name != "revision"}


def _member(member: Member) -> dict[str, Any]:
    return _filled(
        ID=member.id,
        name=member.name,
        peerURLs=list(member.peer_urls),
        clientURLs=list(member.client_urls),
        isLearner=member.is_learner,
    )


def _members(members: Sequence[Member]) -> list[dict[str, Any]]:
    return [_member(member) for member in members]


def _base64(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


def _pair(pair: KeyValue) -> dict[str, Any]:
    return _filled(
        key=_base64(pair.key),
        create_revision=pair.create_revision,
        mod_revision=pair.mod_revision,
        version=pair.version,
        value=_base64(pair.value),
        lease=pair.lease,
    )


def _event(event: Event) -> dict[str, Any]:
    prev = _pair(event.prev_kv) if event.prev_kv else None
    return _filled(type=int(event.type), kv=_pair(event.kv), prev_kv=prev)


def _put(response: r.PutResponse, header: dict[str, Any]) -> dict[str, Any]:
    return {"header": header} | _filled(prev_kv=_pair(response.prev_kv) if response.prev_kv else None)


def _range(response: r.RangeResponse, header: dict[str, Any]) -> dict[str, Any]:
    pairs = [_pair(pair) for pair in response.kvs]
    return {"header": header} | _filled(kvs=pairs, more=response.more, count=response.count)


def _delete(response: r.DeleteResponse, header: dict[str, Any]) -> dict[str, Any]:
    pairs = [_pair(pair) for pair in response.prev_kvs]
    return {"header": header} | _filled(deleted=response.deleted, prev_kvs=pairs)


def _txn(response: r.TxnResponse, header: dict[str, Any]) -> dict[str, Any]:
    inner = []
    for each in response.responses:
        # Inside a transaction etcd's headers have nothing but the revision.
        own = _filled(revision=each.header.revision)
        if isinstance(each, r.PutResponse):
            inner.append({"Response": {"ResponsePut": _put(each, own)}})
        elif isinstance(each, r.DeleteResponse):
            inner.append({"Response": {"ResponseDeleteRange": _delete(each, own)}})
        elif isinstance(each, r.RangeResponse):
            inner.append({"Response": {"ResponseRange": _range(each, own)}})
        else:
            inner.append({"Response": {"ResponseTxn": _txn(each, own)}})
    return {"header": header} | _filled(succeeded=response.succeeded, responses=inner)


def _status(status: r.StatusResponse) -> dict[str, Any]:
    return {"header": _header(status.header)} | _filled(
        version=status.version,
        dbSize=status.db_size,
        leader=status.leader_id,
        raftIndex=status.raft_index,
        raftTerm=status.raft_term,
        raftAppliedIndex=status.raft_applied_index,
        errors=status.errors,
        dbSizeInUse=status.db_size_in_use,
        isLearner=status.is_learner,
    )
