"""Resolves aliases, which are instances whose address is itself a name in the zone of `coord dns`.

They are resolved here because the host's resolver may not know that zone. A service can have several aliases as well as
plain addresses, so a CNAME would not work. Instead, the aliases' addresses are returned as the service's own.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Set
from itertools import islice
from typing import Final

import trio
from attrs import evolve
from dns.rcode import Rcode

from coord.cli.commands.services.dns.records import Records, with_alias_ips

ALIASES_MAX: Final = 256
"""The most alias names that one query follows. It is limited because each one becomes a watched service."""
type _Find = Callable[[str], Awaitable[Records | Rcode]]
_UNKNOWN: Final = Records(is_unresolved=True)


async def with_aliases(own: Records, find: _Find, ttl_s: int) -> Records:
    """Return a service's records `own`, completed with the IP addresses of its aliases.

    An alias is an instance whose address is another name in the `coord.` zone. `find` looks up such a name.
    """
    found = await _all_behind(own.aliases, find)
    ips_of = {}
    is_unresolved = own.is_unresolved
    for alias in own.aliases:
        chain = _chain(alias, found)
        ips_of[alias] = sorted({ip for one in chain for ip in one.ips})
        is_loop = all(one.aliases for one in chain)
        is_unresolved |= is_loop or any(one.is_unresolved for one in chain)
    records = with_alias_ips(own, ips_of, ttl_s)
    return evolve(records, is_unresolved=is_unresolved and not records.ips)


async def _all_behind(aliases: Set[str], find: _Find) -> dict[str, Records]:
    """Look up the aliases, and the aliases that those lead to, each only once.

    Names at the same depth are looked up concurrently, because the first read of each can take a second.
    """
    found: dict[str, Records] = {}

    async def add(alias: str) -> None:
        result = await find(alias)
        found[alias] = result if isinstance(result, Records) else Records(is_unresolved=result is not Rcode.NXDOMAIN)

    while some := list(islice(sorted(aliases - found.keys()), ALIASES_MAX - len(found))):
        async with trio.open_nursery() as nursery:
            for alias in some:
                nursery.start_soon(add, alias)
        aliases = {further for alias in some for further in found[alias].aliases}
    return found


def _chain(alias: str, found: Mapping[str, Records]) -> list[Records]:
    """Return the records of `alias` and of every name reachable from it, visiting each name once."""
    chain = [found.get(alias, _UNKNOWN)]
    seen = {alias}
    for records in chain:
        chain += [found.get(further, _UNKNOWN) for further in records.aliases - seen]
        seen |= records.aliases
    return chain
