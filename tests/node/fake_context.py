"""The context for a test of one part."""

from __future__ import annotations

from types import SimpleNamespace

from coord.node.core.context import Context
from coord.node.core.options import Options
from coord.node.core.schedule import Schedule
from coord.node.core.states import LifeCycle
from coord.node.reads.shares import Shares


def fake_context(*, clock=None, log=None, wake=None, member_id=1, heartbeat_s=0.1, **given) -> Context:
    """Return a context in which all that is not given is None."""
    return Context(
        options=Options("n1", member_id, (), (), heartbeat_s=heartbeat_s),
        env=SimpleNamespace(clock=clock, log=log, are_buffers_tight=bool),
        loop=SimpleNamespace(wake=wake, wake_for_requests=wake, passes=0),
        life_cycle=LifeCycle(log),
        schedule=Schedule(clock, heartbeat_s),
        **dict.fromkeys(("machine", "store", "raft", "outbox", "new_number")) | given,
    )


def shares_of(clock, requests_per_s=0, on_limited=None) -> Shares:
    """Return shares in which every user has this limit."""
    shares = Shares(clock)
    shares.requests_per_s = lambda _: requests_per_s
    shares.on_limited = on_limited
    return shares
