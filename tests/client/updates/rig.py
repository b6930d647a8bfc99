"""Clients whose requests take time, and callers whose outcomes a test can look at."""

from __future__ import annotations

from functools import partial

import trio

from coord import __version__
from coord.client.updates.increments import IncrementState
from coord.protocol.ops import Method, Op
from tests.client.recipes.async_rig import run_scenario


def scenario(count=1, *, versions=(6, 7)):
    """Run a test in virtual time, with a node, its network and `count` clients, once at each cluster version."""

    def decorate(test):
        async def play(version, node, network, clients):
            node.set_cluster_version(version)
            await test(node, network, *clients)

        def played():
            for version in versions:
                run_scenario(partial(play, version), count, release=__version__, leader_id=7)

        played.__name__ = test.__name__
        return played

    return decorate


def delay(client, one_way_s):
    """Make each request and each answer of a client take some time."""
    send = client._driver.send

    async def slowly(request, timeout):
        await trio.sleep(one_way_s)
        answer = await send(request, timeout)
        await trio.sleep(one_way_s)
        return answer

    client._driver.send = slowly


def before_write(client, number, work):
    """Await `work()` right before a client sends its write with this number, counted from 1."""
    send = client._driver.send
    writes = []

    async def after_work(request, timeout):
        if request.is_write:
            writes.append(request)
            if len(writes) == number:
                await work()
        return await send(request, timeout)

    client._driver.send = after_work


def requests_of(client):
    """Return a list that gets a word for each request that a client makes from now on."""
    send = client._driver.send
    words = []

    def noted(request, timeout):
        code = Op(request.code) if request.is_write else Method(request.code)
        puts = [request.arguments] if code is Op.PUT else []
        if code is Op.TXN:
            puts = [arguments for _, arguments in request.arguments[1]]
        words.append("add" if any(len(put) == 7 for put in puts) else code.name.lower())
        return send(request, timeout)

    client._driver.send = noted
    return words


async def gather(*calls):
    """Run calls side by side, and return the result or the error of each."""
    outcomes = [None] * len(calls)

    async def note(place):
        try:
            outcomes[place] = await calls[place]()
        except Exception as error:
            outcomes[place] = error

    async with trio.open_nursery() as nursery:
        for place in range(len(calls)):
            nursery.start_soon(note, place)
    return outcomes


def add_one(value):
    return b"%d" % (int(value or b"0") + 1)


def is_tidy(client):
    """Return whether no caller is left in the client's tables."""
    state = IncrementState.of(client._driver)
    return not (state.updates.lines.active or state.batches)
