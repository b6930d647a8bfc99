"""etcd's Lock and Election services, called with Google's gRPC library on a real node."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

import grpc
import pytest

import coord
from bench.launcher import until
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.handler_table import HANDLERS
from tests.etcd.conftest import Ask
from tests.integration.cluster import NodeProcess

LOCK = "/v3lockpb.Lock/"
ELECTION = "/v3electionpb.Election/"
TIMEOUT_S = 30


class Call:
    """A call that has not ended yet."""

    def __init__(self, channel: grpc.Channel, path: str, *fields: Any) -> None:
        kind = HANDLERS[path]
        self._gives = kind.response_type
        make = channel.unary_stream if kind.is_server_streaming else channel.unary_unary
        request = write(kind.request_type, fields)
        self.answers = (
            make(path)(request, timeout=TIMEOUT_S)
            if kind.is_server_streaming
            else make(path).future(request, timeout=TIMEOUT_S)
        )

    def result(self) -> list[Any]:
        return read(self._gives, self.answers.result())

    def next(self) -> list[Any]:
        return read(self._gives, next(self.answers))

    def cancel(self) -> None:
        self.answers.cancel()


Begin = Callable[..., Call]
Grant = Callable[[], int]


@pytest.fixture
def begin(channel: grpc.Channel) -> Begin:
    """Starts a call to one of the two services, without waiting for its answer."""
    return lambda path, *fields: Call(channel, path, *fields)


@pytest.fixture
def grant(ask: Ask) -> Grant:
    """Grants a lease."""
    return lambda: ask("Lease/LeaseGrant", 60)[1]


def keys(ask: Ask, prefix: bytes) -> list[bytes]:
    return [pair[0] for pair in ask("KV/Range", prefix, prefix[:-1] + b"0", 0, 0, 1, 2)[1]]


wait_until = partial(until, timeout_s=TIMEOUT_S)


def wait_for_keys(ask: Ask, prefix: bytes, *expected: bytes) -> None:
    wait_until(lambda: keys(ask, prefix) == list(expected))


def refusal(call: Call) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.RpcError) as caught:
        call.result()
    return caught.value.code(), caught.value.details()


@pytest.mark.slow
def test_a_lock_goes_to_the_oldest_waiter(begin: Begin, grant: Grant, ask: Ask) -> None:
    leases = [grant() for _ in range(3)]
    names = [b"lock/%x" % lease for lease in leases]
    header, key = begin(LOCK + "Lock", b"lock", leases[0]).result()
    assert key == names[0]
    assert header[2] == ask("KV/Range", key)[1][0][1]
    waiting = []
    for place, lease in enumerate(leases[1:], 2):
        waiting.append(begin(LOCK + "Lock", b"lock", lease))
        wait_for_keys(ask, b"lock/", *names[:place])
    begin(LOCK + "Unlock", names[0]).result()
    assert waiting[0].result()[1] == names[1]
    assert not waiting[1].answers.done()
    ask("Lease/LeaseRevoke", leases[1])
    assert waiting[1].result()[1] == names[2]
    begin(LOCK + "Unlock", b"nothing").result()


@pytest.mark.slow
def test_the_same_lease_owns_the_same_lock(begin: Begin, grant: Grant) -> None:
    lease = grant()
    first, second = (begin(LOCK + "Lock", b"twice", lease).result() for _ in range(2))
    assert first[1] == second[1]


def test_a_caller_without_a_lease_gets_one_of_a_minute(begin: Begin, ask: Ask) -> None:
    _, key = begin(LOCK + "Lock", b"unleased").result()
    assert ask("Lease/LeaseTimeToLive", int(key.rpartition(b"/")[2], 16))[3] == 60


@pytest.mark.parametrize("call", [LOCK + "Lock", ELECTION + "Campaign"])
def test_a_waiter_that_cancels_leaves_no_key(
    begin: Begin, grant: Grant, ask: Ask, node: NodeProcess, call: str
) -> None:
    owner, lease, other = (grant() for _ in range(3))
    begin(call, b"left", owner).result()
    wait_for_keys(ask, b"left/", b"left/%x" % owner)
    waiting = begin(call, b"left", lease)
    with grpc.insecure_channel(node.endpoint, [("grpc.use_local_subchannel_pool", 1)]) as channel:
        cut_off = Call(channel, call, b"left", other)
        wait_until(lambda: len(keys(ask, b"left/")) == 3)
        assert not cut_off.answers.done()
    wait_for_keys(ask, b"left/", b"left/%x" % owner, b"left/%x" % lease)
    waiting.cancel()
    wait_for_keys(ask, b"left/", b"left/%x" % owner)
    ask("KV/DeleteRange", b"left/", b"left0")


def test_a_caller_that_retried_elsewhere_keeps_its_queue_position(begin: Begin, grant: Grant, ask: Ask) -> None:
    owner, lease, last = (grant() for _ in range(3))
    _, key = begin(LOCK + "Lock", b"again", owner).result()
    first = begin(LOCK + "Lock", b"again", lease)
    wait_until(lambda: len(keys(ask, b"again/")) == 2)
    second = begin(LOCK + "Lock", b"again", lease)
    wait_until(lambda: ask("KV/Range", b"again/%x" % lease)[1][0][3] == 2)
    first.cancel()
    third = begin(LOCK + "Lock", b"again", last)
    wait_until(lambda: len(keys(ask, b"again/")) == 3)
    third.cancel()
    wait_until(lambda: len(keys(ask, b"again/")) == 2)
    begin(LOCK + "Unlock", key).result()
    assert second.result()[1] == b"again/%x" % lease


def test_the_lock_service_shares_its_locks_with_coords_own_clients(
    begin: Begin, grant: Grant, node: NodeProcess, ask: Ask
) -> None:
    with coord.connect_sync(node.endpoint) as client, client.session(ttl=30) as session:
        with session.lock("shared"):
            waiting = begin(LOCK + "Lock", b"shared", grant())
            wait_until(lambda: len(keys(ask, b"shared/")) == 2)
            assert not waiting.answers.done()
        _, key = waiting.result()
        with pytest.raises(coord.errors.CoordError), session.lock("shared", wait=0):
            raise AssertionError("two own it")
        begin(LOCK + "Unlock", key).result()
        with session.lock("shared", wait=TIMEOUT_S):
            pass


def test_a_leader_is_elected_observed_and_followed(begin: Begin, grant: Grant, ask: Ask) -> None:
    observing = begin(ELECTION + "Observe", b"vote")
    assert refusal(begin(ELECTION + "Leader", b"vote")) == (grpc.StatusCode.UNKNOWN, "election: no leader")
    leases = grant(), grant()
    header, leader = begin(ELECTION + "Campaign", b"vote", leases[0], b"a").result()
    assert leader == [b"vote", b"vote/%x" % leases[0], header[2], leases[0]]
    assert observing.next()[1][4] == b"a"
    following = begin(ELECTION + "Campaign", b"vote", leases[1], b"b")
    wait_until(lambda: len(keys(ask, b"vote/")) == 2)
    header, *_ = begin(ELECTION + "Proclaim", leader, b"a2").result()
    received, pair = observing.next()
    assert (received[2], pair) == (header[2], [leader[1], leader[2], header[2], 2, b"a2", leases[0]])
    assert begin(ELECTION + "Leader", b"vote").result()[1] == pair
    begin(ELECTION + "Resign", leader).result()
    _, next_leader = following.result()
    assert next_leader[1] == b"vote/%x" % leases[1]
    assert observing.next()[1][4] == b"b"
    begin(ELECTION + "Resign", leader).result()
    assert refusal(begin(ELECTION + "Proclaim", leader, b"late")) == (grpc.StatusCode.UNKNOWN, "election: not leader")
    assert begin(ELECTION + "Campaign", b"vote", leases[1], b"b2").result()[1] == next_leader
    assert observing.next()[1][4] == b"b2"
    observing.cancel()


def test_error_texts_equal_etcds(begin: Begin, grant: Grant, ask: Ask) -> None:
    unknown = grpc.StatusCode.UNKNOWN
    no_lease = unknown, "etcdserver: requested lease not found"
    assert refusal(begin(LOCK + "Lock", b"x", 7)) == no_lease
    assert refusal(begin(ELECTION + "Campaign", b"x", 7)) == no_lease
    assert refusal(begin(LOCK + "Unlock", b"")) == (unknown, "etcdserver: key is not provided")
    for method in ("Proclaim", "Resign"):
        assert refusal(begin(ELECTION + method)) == (unknown, '"leader" field must be provided')
    owner = grant()
    lease = grant()
    begin(LOCK + "Lock", b"expired", owner).result()
    waiting = begin(LOCK + "Lock", b"expired", lease)
    wait_until(lambda: len(keys(ask, b"expired/")) == 2)
    ask("Lease/LeaseRevoke", lease)
    ask("Lease/LeaseRevoke", owner)
    assert refusal(waiting) == (unknown, "mutex: session is expired")
