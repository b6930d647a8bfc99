"""`events.md`: the events of a node's log, from the catalogue in `coord.observe.events`."""

from __future__ import annotations

from typing import Final

from coord.observe.event_spec import LIMITED_PER_S, EventSpec
from coord.observe.events import CATALOGUE, CONDITIONS
from coord.reasons import ReasonCode

from .markdown import prose, table

# How a link ended is text in the log. Only `coord explain` has codes for it.
UNLOGGED_CODES = {ReasonCode.NODE_STOPPED, ReasonCode.NODE_FAILED, ReasonCode.END_OF_STREAM}

OPENING: Final = f"""# Log events

*This page is made from `src/coord/observe/events.py` by `make docs`.*

A node logs to stderr, one JSON object per line.
On a terminal, or with `--log-format console`, the lines are human-readable text.
Elections, refusals and slow disks are events; requests are only counted, in the [metrics](metrics.md).
Names of events and fields are stable: you can search and alert on them.

Every line has these fields:

| field | meaning |
| --- | --- |
| `ts` | time in UTC, RFC 3339 with microseconds |
| `level` | `debug`, `info`, `warn` or `error` |
| `event` | name of the event, from the tables below |
| `node` | name of the member (`--name`) |
| `cluster` | id of the cluster; 0 until the node knows it |
| `term`, `role` | Raft term and role of the member at that moment |
| `run` | id of the process, which no other process has |
| `seq` | sequence number of the line in this run, which orders lines with equal times |

A line about a client's write, and one about the keys that an expiry or an import changed, also has these:

| field | meaning |
| --- | --- |
| `entry_term`, `entry_index` | Raft term and index of the log entry that has the write |
| `entry_position` | position of the write in that entry, from 0 |
| `is_replayed` | true if an earlier process may have logged the write, which may be much older than `ts` |

Besides:

- Ids are hexadecimal. Fields that end in `ms` are milliseconds. A field that does not apply is left out.
- `seq` also counts the lines from `info` upwards that `--log-level` hides. The node keeps those in memory.
- The node keeps no `debug` lines. The next line of a higher level counts them in `debug_lines`, so that `coord explain`
  does not mistake the skipped `seq` numbers for lost lines.
- The text of a `reason` or an `error` is for people, and may change. Some come with a stable `reason_code`:
  {", ".join(f"`{code}`" for code in ReasonCode if code not in UNLOGGED_CODES)}.
- Keys are escaped, and truncated if they are long. Values are never logged.
- A *limited* event is rate-limited, because clients can cause it. At most {LIMITED_PER_S} a second are written, and
  `suppressed` in the next line of that event counts the dropped ones.
- A *lasting* event repeats while a condition lasts. Only the first occurrence is written, with `began`. When the
  condition ends, `log.condition.ended` counts the repeats. An event that usually occurs once, such as a vote, has no
  `began`, and is followed by `log.condition.ended` only if it repeats.
- A node never blocks on logging. If nobody reads stderr, it keeps some lines in memory and drops the rest. Later
  `log.lines.dropped` says how many.
"""


def _section(area: str, specs: list[EventSpec]) -> str:
    rows = [
        (
            f"`{spec.name}`",
            spec.level.name.lower() + (", limited" if spec.limited else ", lasting" if spec.name in CONDITIONS else ""),
            prose(spec.meaning),
            ", ".join(f"`{name}`" for name in spec.fields),
        )
        for spec in specs
    ]
    return f"## {area}\n\n" + table(("event", "level", "meaning", "fields"), rows)


def page() -> str:
    """Return the text of the page."""
    areas: dict[str, list[EventSpec]] = {}
    for spec in CATALOGUE.values():
        areas.setdefault(spec.name.partition(".")[0], []).append(spec)
    return "\n\n".join([OPENING.rstrip(), *(_section(area, specs) for area, specs in areas.items())]) + "\n"
