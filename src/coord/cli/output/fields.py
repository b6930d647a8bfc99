"""The `fields` format: one `"Name" : value` a line, values quoted where they are text."""

# ruff: noqa: D102  # `Printer` documents the methods
from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from attrs import evolve

from coord.cli.output.printer import EndpointHash, EndpointStatus, Report, WatchEvents, text_lines
from coord.cli.output.rows import go_bool, took
from coord.client import responses as r
from coord.text.quoting import quote
from coord.types import KeyValue, LeaseId


class FieldsPrinter:
    """Prints every field of an answer on a line of its own."""

    def put(self, response: r.PutResponse) -> bytes:
        pair = _pair("Prev", response.prev_kv) if response.prev_kv else []
        return text_lines(_header(response.header) + pair)

    def get(self, response: r.RangeResponse) -> bytes:
        return b"".join(self.get_pages([response]))

    def get_pages(self, pages: Iterable[r.RangeResponse]) -> Iterator[bytes]:
        first = None
        for page in pages:
            first = page if first is None else first
            lines = _header(page.header) if page is first else []
            for pair in page.kvs:
                lines += _pair("", pair)
            # `quote` has escaped these lines already, so they need no second pass through `text_lines`.
            yield "\n".join([*lines, ""]).encode()
        assert first is not None
        yield text_lines([f'"More" : {go_bool(page.more)}', f'"Count" : {first.count}'])

    def delete(self, response: r.DeleteResponse) -> bytes:
        lines = [*_header(response.header), f'"Deleted" : {response.deleted}']
        for pair in response.prev_kvs:
            lines += _pair("Prev", pair)
        return text_lines(lines)

    def txn(self, response: r.TxnResponse) -> bytes:
        """Show the header, which branch ran, and each nested response. In nested headers, only the revision is set."""
        lines = [*_header(response.header), f'"Succeeded" : {go_bool(response.succeeded)}']
        return text_lines(lines) + b"".join(self._inner(each) for each in response.responses)

    def _inner(self, response: r.PutResponse | r.DeleteResponse | r.RangeResponse | r.TxnResponse) -> bytes:
        response = evolve(response, header=r.Header(0, 0, response.header.revision, 0))
        if isinstance(response, r.PutResponse):
            return self.put(response)
        if isinstance(response, r.DeleteResponse):
            return self.delete(response)
        if isinstance(response, r.RangeResponse):
            return self.get(response)
        return self.txn(response)

    def watch(self, events: WatchEvents) -> bytes:
        lines = _header(events.header)
        for event in events.batch.events:
            lines.append(f'"Type" : {event.type.name}')
            if event.prev_kv:
                lines += _pair("Prev", event.prev_kv)
            lines += _pair("", event.kv)
        return text_lines(lines)

    def grant(self, response: r.LeaseGrantResponse) -> bytes:
        return _lease(response.header, response.id, response.ttl_s)

    def revoke(self, lease: LeaseId, response: r.LeaseRevokeResponse) -> bytes:
        return text_lines(_header(response.header))

    def keep_alive(self, response: r.LeaseKeepAliveResponse) -> bytes:
        return _lease(response.header, response.id, response.ttl_s)

    def time_to_live(self, response: r.LeaseTimeToLiveResponse, keys: bool) -> bytes:
        lines = [f'"GrantedTTL" : {response.granted_ttl_s}', *(f'"Key" : {quote(key)}' for key in response.keys)]
        return _lease(response.header, response.id, response.ttl_s) + text_lines(lines)

    def leases(self, response: r.LeaseLeasesResponse) -> bytes:
        return text_lines(_header(response.header) + [f'"ID" : {lease}' for lease in response.leases])

    def member_list(self, response: r.MemberListResponse) -> bytes:
        """Show the header and each member. The revision is printed as 0, because etcd's member list has none."""
        lines = _header(response.header, revision=0)
        for member in response.members:
            lines += [f'"ID" : {member.id}', f'"Name" : {quote(member.name)}']
            lines += [f'"PeerURL" : {quote(url)}' for url in member.peer_urls]
            lines += [f'"ClientURL" : {quote(url)}' for url in member.client_urls]
            lines += [f'"IsLearner" : {go_bool(member.is_learner)}', ""]
        return text_lines(lines)

    def alarms(self, response: r.AlarmResponse) -> bytes:
        lines = _header(response.header)
        for each in response.alarms:
            lines += [f'"MemberID" : {each.member_id}', f'"AlarmType" : {each.alarm.name}', ""]
        return text_lines(lines)

    def health(self, healths: Sequence[r.Health]) -> bytes:
        lines = []
        for each in healths:
            lines += [f'"Endpoint" : {quote(each.endpoint)}', f'"Health" : {go_bool(each.is_healthy)}']
            lines += [f'"Took" : {took(each)}', f'"Error" : {each.error}', ""]
        return text_lines(lines)

    def status(self, statuses: Sequence[EndpointStatus]) -> bytes:
        lines = []
        for each in statuses:
            status = each.status
            lines += _header(status.header)
            lines += [
                f'"Version" : {quote(status.version)}',
                f'"DBSize" : {status.db_size}',
                f'"Leader" : {status.leader_id}',
                f'"IsLearner" : {go_bool(status.is_learner)}',
                f'"RaftIndex" : {status.raft_index}',
                f'"RaftTerm" : {status.raft_term}',
                f'"RaftAppliedIndex" : {status.raft_applied_index}',
                f'"Errors" : [{" ".join(status.errors)}]',
                f'"Endpoint" : {quote(each.endpoint)}',
                "",
            ]
        return text_lines(lines)

    def hash_kv(self, hashes: Sequence[EndpointHash]) -> bytes:
        lines = []
        for each in hashes:
            lines += _header(each.answer.header)
            lines += [f'"Endpoint" : {quote(each.endpoint)}', f'"Hash" : {each.answer.hash}', ""]
        return text_lines(lines)

    def report(self, report: Report) -> bytes:
        lines = []
        for each in (*report.objects(), report.summary):
            lines += [f'"{_field(name)}" : {_value(value)}' for name, value in each.items()]
            lines.append("")
        return text_lines(lines)


def _header(header: r.Header, revision: int | None = None) -> list[str]:
    return [
        f'"ClusterID" : {header.cluster_id}',
        f'"MemberID" : {header.member_id}',
        f'"Revision" : {header.revision if revision is None else revision}',
        f'"RaftTerm" : {header.raft_term}',
    ]


def _pair(prefix: str, pair: KeyValue) -> list[str]:
    return [
        f'"{prefix}Key" : {quote(pair.key)}',
        f'"{prefix}CreateRevision" : {pair.create_revision}',
        f'"{prefix}ModRevision" : {pair.mod_revision}',
        f'"{prefix}Version" : {pair.version}',
        f'"{prefix}Value" : {quote(pair.value)}',
        f'"{prefix}Lease" : {pair.lease}',
    ]


def _field(name: str) -> str:
    return "ID" if name == "id" else "".join(word.capitalize() for word in name.split("_"))


def _value(value: Any) -> str:
    return go_bool(value) if isinstance(value, bool) else quote(value) if isinstance(value, str) else str(value)


def _lease(header: r.Header, lease: LeaseId, ttl_s: int) -> bytes:
    return text_lines([*_header(header), f'"ID" : {lease}', f'"TTL" : {ttl_s}'])
