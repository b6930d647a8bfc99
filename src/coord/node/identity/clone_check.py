"""Distinguishes a member from a clone: a process that runs elsewhere on a copy of its data directory (S1).

A clone has the member's id and incarnation, and a boot number that is as new or newer. But it does not answer at the
address that the cluster knows. So the process there is the member. The others probe that address before they accept
another boot of it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence

import trio

from coord.errors import DataDirError, DecodeError
from coord.node.identity.hello_check import LocalView, Responder, clone_error
from coord.node.identity.keyring import Keyring, unknown_key
from coord.node.ports import Prober
from coord.protocol.entries import Member
from coord.protocol.peer.hello import Hello, Refusal, Welcome, decode_answer, encode_hello
from coord.reasons import Reason, ReasonCode
from coord.transport.link import Link, LinkClosed, LinkFailed

Dial = Callable[[str], Awaitable[Link]]
Answer = Welcome | Refusal | str
"""The answer to a hello, or why none came."""


def unheard_warning(member: Member) -> str:
    """Return the warning for a member that nobody dials. It may not be where the cluster expects it."""
    return (
        f"the others do not reach {member.name or 'this member'} at {', '.join(member.peer_urls)}, where the cluster "
        f"knows it: if it has moved, use 'coord member update {member.id:x} --peer-urls=…' with its new URL, or "
        "'coord renumber' on a host from 'coord init'; if it has done that, check the address and the firewall; "
        "if this is a copy of its machine, stop it"
    )


async def dial_known(dial: Dial, keyring: Keyring, url: str) -> Link:
    """Dial, but fail unless a member's key answers (S52). Raises `LinkFailed`."""
    link = await dial(url)
    if not keyring.knows(link.key):
        link.close()
        link.abort()
        raise LinkFailed(unknown_key(url, link.key).text)
    return link


async def probe_member(dial: Dial, urls: Sequence[str], hello: Hello, timeout_s: float) -> Responder | None:
    """Say `hello` at all `urls` at once. Return the first process that answers as `hello.to`, or None."""
    found: list[Responder] = []

    async def probe(url: str) -> None:
        welcome = await probe_url(dial, url, hello)
        if welcome is not None and welcome.member == hello.to:
            found.append(Responder(url, (welcome.incarnation, welcome.boot, welcome.nonce), welcome.knowledge))
            nursery.cancel_scope.cancel()

    with trio.move_on_after(timeout_s):
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(probe, url)
    return found[0] if found else None


async def probe_url(dial: Dial, url: str, hello: Hello) -> Welcome | None:
    """Say `hello` at a URL. Return the welcome, or None if there was none."""
    answer = await ask(dial, url, hello)
    return answer if isinstance(answer, Welcome) else None


async def ask_all(dial: Dial, urls: Sequence[str], hello: Hello, timeout_s: float) -> dict[str, Answer]:
    """Say `hello` at all `urls` at once, and return the answer of each. Nothing is checked or remembered."""
    answers: dict[str, Answer] = dict.fromkeys(urls, f"none came within {timeout_s:g} s")

    async def ask_at(url: str) -> None:
        answers[url] = await ask(dial, url, hello)

    with trio.move_on_after(timeout_s):
        async with trio.open_nursery() as nursery:
            for url in urls:
                nursery.start_soon(ask_at, url)
    return answers


async def ask(dial: Dial, url: str, hello: Hello) -> Answer:
    """Say `hello` at a URL, and return the answer."""
    try:
        link = await dial(url)
        try:
            link.send(encode_hello(hello))
            return decode_answer(await link.recv())
        finally:
            link.close()
            link.abort()
    except (LinkFailed, LinkClosed, DecodeError) as error:
        return str(error)


async def check_not_a_clone(peers: Prober, local: LocalView, *, is_single_voter: bool) -> None:
    """Raise `DataDirError` if this is a clone of the single voter of a cluster, and that member runs.

    In a larger cluster, the others refuse a clone. That of a single voter would serve, and clients would write to both.
    """
    if not is_single_voter:
        return
    own_boot_id = local.incarnation, local.boot, local.nonce
    responder = await peers.find_responder(local.member_id)
    if responder is not None and responder.boot_id != own_boot_id and responder.boot_id[0] == local.incarnation:
        raise DataDirError(Reason(clone_error(local.member_id, responder), ReasonCode.SECOND_PROCESS))
