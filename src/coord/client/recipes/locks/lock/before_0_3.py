"""The fallback for waiting for a lock on nodes older than 0.3, which cannot notify a waiter when it gets the lock.

As in etcd's own recipe, each waiter watches the key ahead of it, and reads the queue again after a change. The steps
are generators that do no I/O themselves.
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
    """The part of `Contender` that `WaitByWatches` needs. It is a protocol to avoid a circular import."""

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
    """Waits for a lock on the client side, by watching the keys of the contenders ahead.

    `enter` and `until_owned` return a revision at which the contender owned the lock. They return 0 if only one attempt
    was allowed, and others were ahead.
    """

    _own: _Contender
    _tries_once: bool

    @property
    def _ahead_needed(self) -> int:
        """How many of the contenders ahead must be read in order to decide which keys to watch."""
        return 1 if self._own.permits == 1 else self._own.permits + 1

    def enter(self) -> Steps[int]:
        """Put the contender's key, and wait for the lock.

        Return the revision of ownership, or 0 for a failed attempt.
        """
        own = self._own
        reply = yield from self._enqueue()
        may_be_released = own.lease_deadline.has_released_early
        while may_be_released and reply is not None and own.create_revision < reply.answer.header.revision:
            # S26: the put found the key already there. It may belong to an earlier lock that was released in the
            # background, and whose delete is still in flight. Delete that old key, and put a new one.
            yield from own.remove_up_to(own.create_revision, self._tries_once)
            reply = yield from self._enqueue()
        # S20: trust "nobody is ahead" only if the write was sent once. A retried write may get a replay of its first
        # response, and since then the key may have been deleted and others may have taken the lock.
        if reply is not None and reply.answer.succeeded and reply.was_sent_once:
            return own.create_revision
        if reply is not None and not reply.answer.succeeded and not self._tries_once:
            # The response to the put lists the contenders ahead. Even if it is the stored response of an earlier
            # attempt, it is good enough to choose which key to watch, because the watch starts right after its
            # revision. It cannot prove that nobody is ahead, because unrelated keys under the prefix may have used up
            # the read's limit.
            ahead = self._ahead_in(reply.answer)
            if len(ahead) >= own.permits:
                yield self._change_to_await(ahead, reply.answer.header.revision + 1)
        return (yield from self.until_owned())

    def until_owned(self) -> Steps[int]:
        """Wait until the contender, whose key already exists, owns the lock, and return the revision of that read.

        If only one attempt is allowed, return 0 instead of waiting.
        """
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
        # Usually the lock is free, and this transaction takes it in one round trip, without a range scan. Otherwise its
        # response lists the contenders that are ahead.
        request = requests.contend(
            own.key, own.value, own.lease_deadline.lease, map(interval_of, own.rivals), self._ahead_needed
        )
        try:
            reply = yield from own.put(request, self._tries_once)
        except AnswerGone as error:
            # The put of the contender's key was retried, and the cluster had not kept its first response, because the
            # lock's name is longer than a kilobyte. The key's create revision is therefore unknown, and 0 makes
            # `_read_ahead` look it up. S26: if an earlier lock was released in the background, its key may still exist
            # and be about to be deleted. Then accept only a key that was created at this put's revision.
            own.create_revision = error.details[0] if own.lease_deadline.has_released_early else 0
            return None
        put = reply.answer.responses[-1]
        assert isinstance(put, PutResponse)
        own.create_revision = reply.answer.header.revision if put.prev_kv is None else put.prev_kv.create_revision
        return reply

    def _ahead_in(self, queued: TxnResponse) -> list[KeyValue]:
        """Return the lock's older contenders, nearest first, from the response to the put of this contender's key."""
        pages = [one for one in queued.responses if isinstance(one, RangeResponse)]
        return self._nearest(
            [
                kv
                for prefix, page in zip(self._own.rivals, pages, strict=True)
                for kv in page.kvs
                # This contender's key may be left over from an earlier attempt, and so be older than some of the listed
                # keys. Those are behind it, not ahead.
                if is_contender(prefix, kv) and kv.create_revision < self._own.create_revision
            ]
        )

    def _read_ahead(self) -> Steps[tuple[int, list[KeyValue]]]:
        """Read the contenders ahead, and return the revision of the read and those contenders, nearest first.

        S20: the read is linearizable, and also checks that this contender's own key still exists. If that key is gone,
        there is no point in waiting, and `LockLost` or `LeadershipLost` is raised.
        """
        own = self._own
        if not own.create_revision:
            reply = yield from own.send(requests.range_(own.key, {"keys_only": True}, 0), self._tries_once)
            if reply.answer.kvs:
                own.create_revision = reply.answer.kvs[0].create_revision
        # S25: only keys that were created before this contender's key are ahead of it.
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
        """Return the watch step to wait on, chosen so that a contender that leaves wakes as few waiters as possible.

        For a lock, a waiter waits for the delete of the nearest key that blocks it. For a semaphore, the first waiter
        waits until any contender leaves. Every other waiter waits until its predecessor leaves or becomes an owner,
        which the predecessor signals by rewriting its key.
        """
        if self._own.permits == 1:
            return AwaitChange(ahead[0].key, since, only_deletes=True)
        if len(ahead) == self._own.permits:
            start, end = interval_of(self._own.prefix)
            return AwaitChange(start, since, end, only_deletes=True)
        return AwaitChange(ahead[0].key, since)
