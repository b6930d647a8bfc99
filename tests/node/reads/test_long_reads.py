"""Long reads keep little in memory together, and long lists are made in steps."""

from __future__ import annotations

from functools import partial

import pytest

from coord.codec import NULL, decode
from coord.errors import Compacted, ResourceExhausted, Unavailable
from coord.limits import COMPACTION_HELD_S_MAX, RANGE_SLICE_KEYS, RANGES_COLLECTED_MAX
from coord.mvcc.auth.store import ANONYMOUS
from coord.mvcc.slicing import Steps, run
from coord.node.core.request import Request
from coord.node.reads.sorted_lists import sorted_list
from coord.node.reads.views import ReadView, SlicedSink, Views
from coord.protocol.ranges import RangeRequest
from tests.mvcc.rig import Rig as Machine
from tests.node.fake_context import shares_of

from .test_read_index import Rig


class Client:
    login = ANONYMOUS

    def __init__(self) -> None:
        self.unread = self.answered = 0

    def reply(self, reply: bytes) -> None:
        self.unread += 1
        self.answered += 1

    def notify(self, notification: bytes) -> None: ...
    def flush(self) -> None: ...
    def is_slow(self) -> bool:
        return self.unread > 0


def test_concurrent_long_reads_are_bounded_and_none_runs_for_a_client_that_does_not_read() -> None:
    rig = Rig()
    clients = [Client() for _ in range(10)]
    collecting: list[Client] = []
    most = 0

    def collect(client: Client) -> Steps[bytes | None]:
        nonlocal most
        rig.now += 0.01
        yield
        assert client not in collecting
        collecting.append(client)
        most = max(most, len(collecting))
        for _ in range(20):
            rig.now += 0.01
            yield
        collecting.remove(client)
        return NULL

    for number, client in enumerate(clients * 3):
        rig.reader.serializable(Request(client, number, float("inf")), partial(collect, client))
    for answered in (1, 2, 3):
        while rig.reader.turn():
            pass
        assert [client.answered for client in clients] == [answered] * 10
        for client in clients:
            client.unread = 0
    assert (most, rig.reader.is_idle) == (RANGES_COLLECTED_MAX, True)


def test_a_read_of_an_etcd_client_that_has_begun_has_no_deadline() -> None:
    class EtcdClient(Client, SlicedSink):
        def takes_view(self, request_id: int) -> bool:
            return True

        def reply_from(self, request_id: int, view: ReadView) -> None: ...

    def compare() -> Steps[bytes | None]:
        for _ in range(20):
            rig.now += 1
            yield
        return NULL

    rig = Rig()
    own = Client()
    etcd = EtcdClient()
    for client in (own, etcd):
        rig.reader.serializable(Request(client, 1, rig.now + 5), compare)
    for _ in range(10):
        rig.reader.turn()
        rig.tick()
    assert (own.answered, etcd.answered) == (1, 0)


def test_a_long_list_is_sorted_in_steps_and_bounded() -> None:
    items = [number * 7919 % 10_007 for number in range(3 * RANGE_SLICE_KEYS)]
    assert decode(run(sorted_list(items, 1 << 20))) == sorted(items)
    assert sum(1 for _ in sorted_list(items, 1 << 20)) == 4
    with pytest.raises(ResourceExhausted):
        run(sorted_list(items, 1_000))


def test_a_view_delays_the_compaction_of_its_records_for_a_bounded_time() -> None:
    rig = Machine()
    now = [0.0]
    for _ in range(5):
        rig.put(b"k")
    views = Views(rig.machine, lambda: now[0], shares_of(lambda: now[0]))
    old, new = (views.open(rig.machine.revision, [RangeRequest(b"k", revision=at)]) for at in (3, 0))
    assert not views.need(3)
    assert views.need(4)
    old.check()
    now[0] += COMPACTION_HELD_S_MAX
    assert not views.need(4)
    with pytest.raises(Compacted):
        old.check()
    new.check()
    views.fail_all()
    with pytest.raises(Unavailable):
        new.check()
