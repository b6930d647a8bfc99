"""Suggests what the user may have meant by an unknown command or flag. A suggestion is only shown, and never run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Final


class Advice(str):
    """A sentence that is shown in place of a command line, for a task that no command of coord does."""

    __slots__ = ()


ELSEWHERE: Final[Mapping[tuple[str, ...], tuple[str, ...]]] = {
    ("status", "info", "cluster", "leader"): ("endpoint status", "top"),
    ("health", "ping"): ("endpoint health",),
    ("backup", "save"): ("snapshot save",),
    ("restore",): ("snapshot restore", "init --from FILE"),
    ("delete", "rm"): ("del",),
    ("remove",): ("del", "member remove"),
    ("ls", "list", "keys"): ("get --prefix --keys-only PREFIX", "du"),
    ("set", "write", "create"): ("put",),
    ("cat", "read"): ("get",),
    ("counter", "decrement"): ("increment",),
    ("start",): ("serve", "dev"),
    ("restart",): (Advice("To restart a node, run 'systemctl restart coord' on its host."),),
    ("stop",): (Advice("To stop a node, run 'systemctl stop coord' on its host."),),
    ("logs",): ("explain",),
    ("unlock",): ("locks",),
    ("cron",): ("once",),
    ("defrag",): (Advice("coord needs no defragmentation: it reuses freed space automatically."),),
    ("make-mirror",): ("mirror",),
    ("downgrade",): ("upgrade lower",),
    ("add",): ("put", "member add", "user add", "role add"),
    ("grant", "ttl"): ("lease grant",),
    ("revoke",): ("lease revoke",),
    ("promote",): ("member promote",),
    ("passwd", "password"): ("user passwd",),
    ("verify",): ("snapshot verify",),
    ("member status",): ("endpoint status --cluster",),
    ("member health",): ("endpoint health --cluster",),
    ("queue list", "queue ls", "queue status"): ("queues",),
}
"""Maps words that people often try as commands to the command lines that do that task. The table is written by hand
because searching the subcommands of all groups would import them all, which takes ten times as long as a command."""
_ALIKE: Final = (
    ("list", "ls", "status", "show", "get", "info"),
    ("delete", "remove", "revoke", "unregister", "disarm", "rm", "del", "clear"),
    ("add", "grant", "set", "put", "save", "create", "new"),
    ("save", "backup"),
    ("verify", "check"),
    ("timetolive", "ttl"),
    ("keep-alive", "refresh", "rotate", "renew"),
    ("passwd", "password"),
    ("lower", "downgrade"),
)
"""Rows of verbs that people confuse with each other. If the user types any verb of a row, the suggestion is the first
verb of that row that exists in the command group."""
_FLAGS_ELSEWHERE: Final = {"output": "write-out", "format": "write-out", "force": "yes", "recursive": "prefix"}
"""Maps flags of other tools to coord's flags for the same purpose."""
_BEGINNING_LETTERS_MIN: Final = 3
_LETTERS_PER_TYPO: Final = 6
_TYPOS_MAX: Final = 2


def suggest(word: str, group: str, names: Sequence[str]) -> list[str]:
    """Return the command lines, without `coord`, that `word` may mean in a `group` that has the commands `names`.

    The top group has the empty name. An `Advice` can take the place of a command line.
    """
    word = word.lower()
    meanings = _meanings(group, names)
    begun = [name for name in names if word and name.startswith(word)]
    found = [word] if word in meanings else begun or _closest(word, list(meanings))
    return list(dict.fromkeys(line for known in found for line in meanings[known]))


def suggest_flags(word: str, names: Sequence[str]) -> list[str]:
    """Return the flags, with their dashes, that `word` may mean for a command that has the flags `names`."""
    word = word.lower()
    if len(word) < _BEGINNING_LETTERS_MIN:
        return []
    found = _closest(word, names) or [
        name for name in names if name.endswith(f"-{word}") or name == _FLAGS_ELSEWHERE.get(word)
    ]
    return [f"--{name}" for name in found]


def did_you_mean(choices: Sequence[str]) -> str:
    """Return the question that offers one or more `choices`."""
    *others, last = choices
    return f"Did you mean {', '.join(others)}{' or ' if others else ''}{last}?"


def _meanings(group: str, names: Sequence[str]) -> dict[str, Sequence[str]]:
    """Map each word that a user might type in `group` to the command lines to suggest for it.

    Real command names override the entries of `ELSEWHERE`, which override the synonyms in `_ALIKE`.
    """
    own: dict[str, Sequence[str]] = {name: [f"{group} {name}".lstrip()] for name in names}
    meanings: dict[str, Sequence[str]] = {}
    for verbs in _ALIKE if group else ():
        if present := [own[verb] for verb in verbs if verb in own]:
            meanings |= dict.fromkeys(verbs, present[0])
    for phrases, meant in ELSEWHERE.items():
        meanings |= {phrase.rpartition(" ")[2]: meant for phrase in phrases if phrase.rpartition(" ")[0] == group}
    return meanings | own


def _closest(word: str, known: Sequence[str]) -> list[str]:
    """Return the known words that start with `word`, or else those that are the fewest typos away from it.

    `word` counts as a prefix only if it has at least three letters, and at most two typos are tolerated.
    """
    if len(word) >= _BEGINNING_LETTERS_MIN and (begun := [one for one in known if one.startswith(word)]):
        return begun
    typos = {one: _typos(word, one) for one in known if abs(len(one) - len(word)) <= _TYPOS_MAX}
    allowed = min(1 + len(word) // _LETTERS_PER_TYPO, _TYPOS_MAX)
    fewest = min([allowed, *typos.values()])
    return [one for one, count in typos.items() if count == fewest]


def _typos(typed: str, meant: str) -> int:
    """Return the edit distance: the number of letters that are missing, extra, wrong or swapped.

    difflib is not used because it rates `dle` as close to `dev` as to `del`.
    """

    @cache
    def count(left: str, right: str) -> int:
        if not left or not right:
            return len(left + right)
        if left[0] == right[0]:
            return count(left[1:], right[1:])
        rests = [(left[1:], right), (left, right[1:]), (left[1:], right[1:])]
        if left[:2] == right[1::-1]:
            rests.append((left[2:], right[2:]))
        return 1 + min(count(*rest) for rest in rests)

    return count(typed, meant)
