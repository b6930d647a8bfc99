"""How a contender waits at a node before 0.3, which cannot tell it when its turn has come. Pure.

Each contender watches one other, and then reads again.
"""

from __future__ import annotations

from typing import Final, Protocol

from attrs import frozen

from coord.client import requests
from coord.client.recipes.locks.lease.deadline import LeaseDeadline
from coord.client.requests import Answer, RangeOptions, Request
from coord.client.responses import PutResponse, RangeResponse, TxnResponse
from coord.client.steps import AwaitChange, Reply, Steps
from coord.errors import AnswerGone, OwnershipLost
from coord.protocol.locks import interval_of, is_contender
from coord.types import KeyValue, SortOrder, SortTarget

_NEAREST_FIRST: Final[RangeOptions] = {"sort_target": SortTarget.CREATE, "sort_order": SortOrder.DESCEND}


class _Contender(Protocol):
    """What these steps use of a `Contender`."""

    lease_deadline: LeaseDeadline
    prefix: bytes
    key: bytes
    value: bytes
    permits: int
    create_revision: int

    @property
    def rivals(self) -> tuple[bytes, ...]: ...
    def send(self, request: Request[Answer], tries_once: bool) -> Steps[Reply[Answer]]: ...
    def put(self, request: Request[Answer], tries_once: bool) -> Steps[Reply[Answer]]: ...
    def remove_up_to(self, revision: int, tries_once: bool) -> Steps[None]: ...
    def key_deleted(self) -> OwnershipLost: ...
    def read_contenders(
        self, options: RangeOptions, needed: int, *, keys_only: bool, tries_once: bool
    ) -> Steps[tuple[int, RangeResponse, list[KeyValue]]]: ...


@frozen
class WaitByWatches:
    """One wait of a contender. `enter` and `until_owned` return the revision at which it owned the name, or 0."""

    _own: _Contender
    _tries_once: bool

    @property
    def _ahead_needed(self) -> int:
        """How many contenders ahead it must know to choose what to wait for."""
        return 1 if self._own.permits == 1 else self._own.permits + 1

    def enter(self) -> Steps[int]:
        """Put the key, and wait."""
        own = self._own
        reply = yield from self._enqueue()
        may_be_released = own.lease_deadline.has_released_early
        while may_be_released and reply is not None and own.create_revision < reply.answer.header.revision:
            # S26: the put has found a key, and the delete of that may still be on its way.
            yield from own.remove_up_to(own.create_revision, self._tries_once)
            reply = yield from self._enqueue()
        # S20: the answer to a repeated write may be a recorded one. It says that nobody was ahead at that time. Since
        # then the key may have been deleted, and others may have come.
        if reply is not None and reply.answer.succeeded and reply.was_sent_once:
            return own.create_revision
        if reply is not None and not reply.answer.succeeded and not self._tries_once:
            # Even a recorded answer can say whom to wait for, because the watch shows what has happened since. It
            # cannot say that nobody is ahead: keys that are no contenders may have filled it.
            ahead = self._ahead_in(reply.answer)
            if len(ahead) >= own.permits:
                yield self._change_to_await(ahead, reply.answer.header.revision + 1)
        return (yield from self.until_owned())

    def until_owned(self) -> Steps[int]:
        """Wait with a key that exists."""
        while True:
            revision, ahead = yield from self._read_ahead()
            if len(ahead) < self._own.permits:
                break
            if self._tries_once:
                return 0
            yield self._change_to_await(ahead, revision + 1)
        return revision

    def _enqueue(self) -> Steps[Reply[TxnResponse] | None]:
        own = self._own
        # Usually nobody contends, and this takes one round trip without a scan. Otherwise the answer shows who is
        # ahead.
        request = requests.contend(
            own.key, own.value, own.lease_deadline.lease, map(interval_of, own.rivals), self._ahead_needed
        )
        try:
            reply = yield from own.put(request, self._tries_once)
        except AnswerGone as error:
            # The write was repeated, and its answer was not kept because the name is longer than a kilobyte.
            # S26: if an older key may be a released one, only a key of this write counts.
            own.create_revision = error.details[0] if own.lease_deadline.has_released_early else 0
            return None
        put = reply.answer.responses[-1]
        assert isinstance(put, PutResponse)
        own.create_revision = reply.answer.header.revision if put.prev_kv is None else put.prev_kv.create_revision
        return reply

    def _ahead_in(self, queued: TxnResponse) -> list[KeyValue]:
        """Return the contenders that were ahead according to the answer to `_enqueue`, nearest first."""
        pages = [one for one in queued.responses if isinstance(one, RangeResponse)]
        return self._nearest(
            [
                kv
                for prefix, page in zip(self._own.rivals, pages, strict=True)
                for kv in page.kvs
                # The own key may be left over from an earlier try, and so be ahead of some of these.
                if is_contender(prefix, kv) and kv.create_revision < self._own.create_revision
            ]
        )

    def _read_ahead(self) -> Steps[tuple[int, list[KeyValue]]]:
        """Return the revision of a read, and the contenders that were ahead then, nearest first.

        S20: the read is linearizable, and also proves that the own key exists. Without it, the wait is useless.
        """
        own = self._own
        if not own.create_revision:
            reply = yield from own.send(requests.range_(own.key, {"keys_only": True}, 0), self._tries_once)
            if reply.answer.kvs:
                own.create_revision = reply.answer.kvs[0].create_revision
        # S25: only keys that were created before the own key are ahead.
        options: RangeOptions = {**_NEAREST_FIRST, "max_create_revision": max(own.create_revision - 1, 1)}
        revision, found, ahead = yield from own.read_contenders(
            options, self._ahead_needed, keys_only=True, tries_once=self._tries_once
        )
        if not any(
            kv.create_revision == own.create_revision and kv.lease == own.lease_deadline.lease for kv in found.kvs
        ):
            raise own.key_deleted()
        return revision, self._nearest(ahead)

    def _nearest(self, ahead: list[KeyValue]) -> list[KeyValue]:
        return sorted(ahead, key=lambda kv: kv.create_revision, reverse=True)[: self._ahead_needed]

    def _change_to_await(self, ahead: list[KeyValue], since: int) -> AwaitChange:
        """Return what to wait for. Each contender that leaves wakes one waiter at most.

        For a semaphore, the first waiter waits until any owner leaves. Each other one waits until its predecessor
        leaves or becomes an owner. The predecessor shows the latter by touching its key.
        """
        if self._own.permits == 1:
            return AwaitChange(ahead[0].key, since, only_deletes=True)
        if len(ahead) == self._own.permits:
            start, end = interval_of(self._own.prefix)
            return AwaitChange(start, since, end, only_deletes=True)
        return AwaitChange(ahead[0].key, since)
