"""Turns the results of a history search into the sentences that `coord explain` prints. Pure.

Keys are shown with their namespace, as they appear in the logs.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from attrs import asdict, frozen

from coord.helpers.printable import printable
from coord.observe.explain.event import counted, listed, show_second, show_time
from coord.observe.explain.keys import shell_word
from coord.observe.lock_names import title_of
from coord.protocol.authors import EXPIRY, REVOKE
from coord.tools.blame.ends import LOSSES_SHOWN, End, Holding, Verdict, recipe_of
from coord.tools.blame.search import Found, Held, Subject
from coord.types import KeyValue, host_of

_KEY_BYTES_SHOWN: Final = 200
_BY_WHOM: Final = {
    Verdict.OWN: "That client was the {role} itself.",
    Verdict.ALIKE: "That was the {role} itself, or another client of etcd with the same user agent, user and host.",
    Verdict.SAME_PROGRAM: "The {role} was {holder}, another process of the same program.",
}


@frozen
class Wording:
    """Builds the sentences that `coord explain` prints about one key, lock or service."""

    subject: Subject
    namespace: bytes
    found: Found

    def key(self, key: bytes) -> str:
        """Return a key as text, with its namespace."""
        return _text_of(self.namespace + key)

    def thing(self, pair: KeyValue) -> str:
        """Return a phrase that names what the key represents: a plain key, a lock or a service instance."""
        recipe = recipe_of(pair)
        if recipe is None:
            return f"the key {self.key(pair.key)}"
        if recipe.is_service:
            return f"an instance of the service {self.key(recipe.name)}"
        title = title_of(self.key(recipe.name))
        return f"{'an' if title.startswith('item') else 'the'} {title}"

    def present(self) -> Iterator[str]:
        """Yield the "Now: ..." sentences, which say who currently holds the key, lock or service."""
        found = self.found
        name = self.key(self.subject.name)
        yield from (printable(self._holder(one)) for one in found.holders)
        if not found.holders:
            yield {
                "key": f"Now: there is no key {name}." if found.is_one_key else f"Now: no key begins with {name}.",
                "lock": f"Now: nobody holds {name}.",
                "service": f"Now: the service {name} has no instance.",
            }[self.subject.about]
        if (more := found.holder_count - len(found.holders)) > 0:
            noun = {"key": "key", "lock": "holder", "service": "instance"}[self.subject.about]
            yield f"Now: {name} has {'at least ' if found.has_more_keys else ''}{counted(more, f'more {noun}')}."
        if found.waiter_count:
            yield f"Now: {counted(found.waiter_count, 'waiter')} in line. 'coord locks' lists them."

    def _holder(self, held: Held) -> str:
        pair = held.pair
        if not pair.lease:
            writer = held.writer or "an unknown author"
            return f"Now: {self.thing(pair)} has the value that {writer} wrote at revision {pair.mod_revision}."
        grantee = held.grantee
        taker = held.taker
        is_lent = grantee and taker and (grantee.name, host_of(grantee.address)) != (taker.name, host_of(taker.address))
        # `taker` attached the lease to the key, and `grantee` was granted the lease. If they are different clients,
        # name `taker` as the holder. Otherwise prefer `grantee`, whose address includes the port.
        holder = taker if is_lent else grantee or taker
        said = f"Now: {holder or 'an unknown client'} holds {self.thing(pair)}, with the lease {pair.lease:x}."
        if is_lent:
            said += f" That lease was granted to {grantee}."
        if held.writer and (holder is None or held.writer.name != holder.name):
            said += f" The key was last written by {held.writer}, at revision {pair.mod_revision}."
        return said

    def _ended(self, end: End) -> str:
        """Return a phrase for the keys that a write deleted or overwrote, such as "the key a and 2 other keys"."""
        main = end.main
        first = f"the key {self.key(main.pair.key)}"
        if recipe_of(main.pair) is not None:
            first += f" of {self.thing(main.pair).removeprefix('an instance of ')}"
        others = sum(one.is_deleted == main.is_deleted for one in end.holdings) - 1
        return f"{first} and {'' if end.is_whole else 'at least '}{counted(others, 'other key')}" if others else first

    def act(self, end: End) -> str:
        """Return what a write did, and who made it."""
        main = end.main
        keys = f"{self._ended(end)} (revision {end.revision})"
        if end.author is not None and end.author.kind == EXPIRY:
            return f"The lease {main.pair.lease:x} expired, which deleted {keys}."
        if end.author is not None and end.author.kind == REVOKE:
            client = str(end.author).removesuffix(", which revoked a lease")
            return f"{client} revoked the lease {main.pair.lease:x}, which deleted {keys}."
        did = "deleted" if main.is_deleted else "overwrote"
        said = f"{end.author or 'An unknown author'} {did} {keys}."
        if main.pair.lease and not main.is_deleted:
            said += f" That took the key from the lease {main.pair.lease:x}."
        return said

    def included(self, end: End, said: str) -> str:
        """Return "That included ..." with the keys that the write `end` deleted or overwrote.

        Return "" if the preceding text `said` already names those keys.
        """
        return "" if f"{self._ended(end)} " in said else f"That included {self._ended(end)}."

    def effect(self, end: End) -> str:
        """Return the sentence "That deleted ...", which follows a sentence about who ended the keys' lease."""
        return f"That deleted {self._ended(end)} (revision {end.revision})."

    def whose(self, end: End) -> str:
        """Return sentences that say who held the keys that the write deleted or overwrote."""
        main = end.main
        role = "waiter" if main.is_waiter else "holder" if main.pair.lease else "previous writer"
        holder = str(main.holder or "")
        said = _BY_WHOM.get(main.verdict, "The {role} was {holder}." if holder else "The {role} is unknown.")
        said = said.format(role=role, holder=holder)
        if others := _other_losers(end, main):
            said += f" Keys of {listed(others)} ended too."
        if main.is_waiter:
            said += " Others were ahead of it in line."
        return said

    def revert(self, end: End) -> str:
        """Return advice on undoing the write with `coord revert`, a warning if that is unsafe, or ""."""
        revert = self.found.reverts.get(end.revision)
        if revert is None:
            is_plain = not end.main.pair.lease and not end.main.has_lease_after
            return "That was written again since, so do not undo it." if is_plain else ""
        # Pass `--namespace` explicitly, so that the command works however the user's namespace was configured.
        flags = f"--namespace={shell_word(_text_of(self.namespace), 'NAMESPACE')} " if self.namespace else ""
        flags += f"--to {end.revision - 1}" + ("" if revert.is_prefix else " --one-key")
        command = f"'coord revert {flags} {shell_word(_text_of(revert.key), 'PREFIX' if revert.is_prefix else 'KEY')}'"
        said = f"If that was a mistake, try {command} before the next compaction."
        if not revert.is_prefix and len(end.holdings) > 1:
            said += " That brings back only this key."
        if revert.puts:
            said += f" The same write also put {counted(revert.puts, 'key')} there, which the revert undoes too."
        return said

    def extent(self) -> Iterator[str]:
        """Yield sentences that say how far back the history was searched, and what the search left out."""
        found = self.found
        if found.is_cut:
            at = f" ({show_second(found.oldest_ms / 1000)})" if found.oldest_ms else ""
            yield f"The history was searched back to revision {found.searched_after + 1}{at}. --until looks further."
        elif found.compact_revision:
            yield f"The history was searched back to the last compaction, at revision {found.compact_revision}."
        else:
            yield f"The history was searched back to {'the time of --since' if self.subject.since_ms else 'its start'}."
        if found.searched_after:
            yield "For the time before that, only the logs answer, so a later change may be missing."
        if found.loss_count > LOSSES_SHOWN:
            yield f"The history has {found.loss_count:,} losses. These are the newest, and --until shows others."
        if found.denied:
            yield f"You may not read {listed(map(self.key, found.denied))}, so that was not searched."
        if any(end.author is None or end.main.holder is None for end in found.ends):
            yield printable(f"Where an author is unknown, {found.why_unknown}.")

    def as_json(self) -> dict[str, Any]:
        """Return the search results in the form used for JSON output."""
        found = self.found
        holders = [
            {
                "key": self.key(one.pair.key),
                "lease": f"{one.pair.lease:x}",
                "revision": one.pair.mod_revision,
                "author": one.writer and asdict(one.writer),
            }
            for one in found.holders
        ]
        return {
            "holders": holders,
            "holder_count": found.holder_count,
            "waiter_count": found.waiter_count,
            "ends": list(map(self._end_as_json, found.ends)),
            "searched_after": found.searched_after,
            "compact_revision": found.compact_revision,
        }

    def _end_as_json(self, end: End) -> dict[str, Any]:
        main = end.main
        return {
            "key": self.key(main.pair.key),
            "lease": f"{main.pair.lease:x}",
            "revision": end.revision,
            "time": end.time_ms and show_time(end.time_ms / 1000),
            "author": end.author and asdict(end.author),
            "holder": main.holder and asdict(main.holder),
        }


def _text_of(key: bytes) -> str:
    """Return a key as printable text, truncated if it is long.

    A truncated or non-UTF-8 key contains "…" or a backslash, which makes `shell_word` replace it with a placeholder in
    suggested commands.
    """
    cut = "…" if len(key) > _KEY_BYTES_SHOWN else ""
    return printable(key[:_KEY_BYTES_SHOWN].decode(errors="backslashreplace")) + cut


def _other_losers(end: End, main: Holding) -> list[str]:
    return [str(one.holder) for one in end.holdings if one.is_loss and one.holder and one.holder != main.holder]
