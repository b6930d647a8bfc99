"""Reads that have no revision wait for a half-applied entry (S39)."""

from __future__ import annotations

from functools import partial
from math import inf

import pytest

from coord.codec import NULL
from coord.mvcc.auth.store import ANONYMOUS
from coord.node.core.request import CallbackSink, Request
from coord.protocol.ops import Method

from .test_read_index import Rig


@pytest.mark.parametrize("end", ["applied", "cancelled", "snapshot"])
def test_one_that_has_begun_takes_no_step(end):
    rig = Rig()
    replies = []
    sink = CallbackSink(ANONYMOUS, replies.append)

    def steps():
        rig.now += 1
        yield
        return NULL

    rig.reader.serializable(Request(sink, 1, inf, Method.KEY_LIST), steps)
    assert rig.reader.turn()
    assert not rig.reader.is_idle
    rig.reader.machine.is_applying = True
    assert not rig.reader.turn()
    assert (replies, rig.reader.is_idle) == ([], False)
    if end == "cancelled":
        rig.reader.cancel(sink, 1)
    else:
        rig.reader.machine.finish(1, 1)
    if end == "snapshot":
        rig.reader.pause()
        rig.reader.resume()
        rig.reader.turn()
        assert not replies, "it begins again on the new state"
    rig.reader.turn()
    assert (len(replies), rig.reader.is_idle) == (1, True)


def test_watches_keep_their_order():
    rig = Rig()
    served = []
    rig.reader.machine.is_applying = True
    for number in range(3):
        assert not served
        request = Request(CallbackSink(ANONYMOUS, print), number, inf, Method.WATCH_CREATE)
        rig.reader.serializable(request, partial(served.append, number))
        if number == 2:
            rig.reader.machine.finish(1, 1)
        rig.reader.turn()
    assert served == [0, 1, 2]
