"""Formats a log event for `coord dev`: time, node, a sentence, and the other fields. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from string import Formatter
from typing import Any, Final

from coord.text.printable import printable

COLORS: Final = ("36", "33", "35", "32", "34", "96", "93")
"""The ANSI (SGR) color codes for the nodes, one per node."""
_DIM: Final = "2"
_LEVEL_COLORS: Final = {"warn": "33", "error": "31;1"}
_OMITTED: Final = frozenset(
    {"ts", "level", "event", "node", "cluster", "run", "seq", "role", "term", "began", "debug_lines"}
)
DELAYS: Final = frozenset(
    {
        "client.request.slow",
        "lease.clock.delayed",
        "loop.turn.stalled",
        "loop.wake.delayed",
        "store.flush.slow",
        "wal.sync.slow",
    }
)
_DELAY_SHOWN_MS: Final = 1_000
"""Stalls and slow syncs shorter than this are hidden. A busy laptop has them all the time: they cause no election, and
would push the welcome text off the screen."""

TEMPLATES: Final[Mapping[str, str]] = {
    "node.process.started": "starts (process {pid})",
    "node.service.ready": "serves clients, at revision {revision}",
    "node.process.failed": "fails and exits: {error}",
    "node.shutdown.started": "is asked to stop ({reason})",
    "node.shutdown.finished": "has shut down gracefully",
    "cluster.identity.created": "a new cluster begins",
    "cluster.member.added": "{name} is a member now",
    "cluster.member.promoted": "{name} is a voting member now",
    "cluster.member.removed": "{name} is no longer a member",
    "raft.leader.found": "follows {leader}",
    "raft.leader.lost": "no longer follows {leader}: {reason}",
    "raft.campaign.planned": "will ask for votes soon: {reason}",
    "raft.election.started": "asks for {pre}votes: {reason}",
    "raft.election.won": "has {votes} votes, {quorum} were needed",
    "raft.election.lost": "gets no quorum: {votes} {pre}votes, {refusals} refusals",
    "raft.vote.granted": "gives {candidate} its {pre}vote",
    "raft.vote.refused": "refuses {candidate} its {pre}vote: {reason}",
    "raft.quorum.lost": "has lost its quorum",
    "raft.role.changed": "is {to_role} now, was {from_role}: {reason}",
    "raft.transfer.started": "transfers the leadership to {to}",
    "peer.link.opened": "reaches {name}",
    "peer.link.lost": "loses a connection to {name}: {reason}",
    "peer.link.failed": "cannot reach {name}: {error}",
    "peer.link.refused": "cannot link to {name}: {reason}",
    "peer.process.gone": "sees that {name}'s process has died",
    "snapshot.transfer.started": "sends {member} a snapshot, {bytes} bytes",
    "snapshot.state.installed": "installs the snapshot of index {index}",
    "alarm.state.raised": "alarm {alarm}: {reason}",
    "alarm.state.cleared": "alarm {alarm} is over: {reason}",
}
"""The sentence for each important log event, with its fields in braces. By default only these events, warnings and
errors are shown."""


def colorize(text: str, color: str, is_colored: bool) -> str:
    """Return `text` in a colour, if colours are wanted."""
    return f"\x1b[{color}m{text}\x1b[0m" if is_colored and color else text


def is_shown(record: Mapping[str, Any], shows_all: bool) -> bool:
    """Return whether to print a log event: one in `TEMPLATES`, a warning or an error, or any event if `shows_all`.

    Events about delays (`DELAYS`) are otherwise shown only if the delay is at least `_DELAY_SHOWN_MS`.
    """
    if shows_all or record["event"] in TEMPLATES:
        return True
    if record.get("condition", record["event"]) in DELAYS:
        return bool(record.get("ms", 0) >= _DELAY_SHOWN_MS)
    return record["level"] in _LEVEL_COLORS


def format_event(record: Mapping[str, Any], color: str, names: Mapping[str, str], is_colored: bool) -> str:
    """Format one log event as a line. `names` maps member ids to node names, which are shown instead of the ids."""
    fields = {name: _shown(value, names) for name, value in record.items() if name not in _OMITTED}
    template = TEMPLATES.get(record["event"], "")
    used = {name for _, name, _, _ in Formatter().parse(template) if name}
    words = template.format_map(_Fields({**fields, "pre": "pre-" if record.get("pre") else ""}))
    rest = " ".join(f"{name}={value}" for name, value in fields.items() if name not in used)
    if record["event"] == "log.condition.ended":
        words = _ending(record, fields)
        rest = ""
    clock = record["ts"][11:23] + "Z"
    text = colorize(words or record["event"], _LEVEL_COLORS.get(record["level"], ""), is_colored)
    about = " ".join(part for part in (record["event"] if words else "", f"term={record['term']}", rest) if part)
    return f"{clock} {colorize(record['node'], color, is_colored)}  {text}  {colorize(about, _DIM, is_colored)}"


def _ending(record: Mapping[str, Any], fields: Mapping[str, str]) -> str:
    """Return the sentence for a `log.condition.ended` event, which sums up a repeated warning.

    Most fields are left out, because the first occurrence of the warning has already shown them.
    """
    about = next((f" ({fields[name]})" for name in ("name", "member", "client", "peer") if name in fields), "")
    state = {"worse": "gets worse", "shutdown": "ends with the process"}.get(record["ended_by"], "is over")
    times = "once" if record["count"] == 1 else f"{record['count']} times in {record['lasted_ms'] / 1000:.1f} s"
    longest = f", for up to {record['ms'] / 1000:.1f} s" if "total_ms" in record else ""
    return f"{fields['condition']}{about} {state}: it occurred {times}{longest}"


class _Fields(dict[str, str]):
    """The fields for a sentence template. A field that the event lacks is shown as a dash."""

    def __missing__(self, name: str) -> str:
        return "–"


def _shown(value: Any, names: Mapping[str, str]) -> str:
    if isinstance(value, list):
        return ",".join(_shown(item, names) for item in value)
    if isinstance(value, bool):
        return str(value).lower()
    text = str(value)
    return printable(names.get(text, text))
