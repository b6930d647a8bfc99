"""Forks the simulation's process, and checks what the child could do with what it has inherited (S21).

The fork is a real one, because Python's hooks for it are part of the client. The child only checks, and ends. So the
parent's run is the same with and without it.
"""

from __future__ import annotations

import math
import os
import warnings
from collections.abc import Iterator
from contextlib import suppress

from coord.client.core.calls import Call
from coord.client.recipes.lock.lock import Lock
from coord.errors import ClientClosed
from coord.protocol.ops import Op
from simulators.loops.world import Owner, World


def fork_and_check(world: World) -> None:
    """Report a violation if a child forked now could write as its parent, or would believe that it owns a lock."""
    world.happened["forks"] += 1
    world.happened["forks of an owner"] += any(not owner.owned.is_lost for owner in _owners(world))
    reading, writing = os.pipe()
    with warnings.catch_warnings():
        # Python warns if there are other threads, as under pytest. The child takes none of their locks.
        warnings.simplefilter("ignore", DeprecationWarning)
        child = os.fork()
    if not child:
        try:
            os.write(writing, next(_violations(world), "").encode())
        except BaseException as error:
            os.write(writing, f"failed with {error!r}".encode())
        finally:
            os._exit(0)
    os.close(writing)
    with os.fdopen(reading) as from_child:
        if wrong := from_child.read():
            world.report_violation(f"a forked child {wrong}")
    os.waitpid(child, 0)


def _owners(world: World) -> list[Owner]:
    return [owner for owner in world.owners if isinstance(owner.owned, Lock)]


def _violations(world: World) -> Iterator[str]:
    for owner in _owners(world):
        if not owner.owned.is_lost:
            yield f"believes that it owns {owner.name}"
    for driver in world.drivers:
        # No event loop runs in the child. So this enters below `Client.put`, where a call gets its sequence number
        # and is sent.
        call = Call(driver.core.next_id(), True, int(Op.PUT), [b"child", b""], 1_000, math.inf, None, timeout=1.0)
        with suppress(ClientClosed):
            driver.begin(call)
            yield "writes with the client id of its parent"
