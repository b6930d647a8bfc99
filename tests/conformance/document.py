"""Writes `docs/conformance.md` from the table. Run `make docs` or `python -m tests.conformance.document`."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

from .table import ROWS
from .vocabulary import Row

PAGE = Path(__file__).parents[2] / "docs" / "conformance.md"

OPENING = """# Differences from etcd

coord answers requests as etcd v3 does. {count} rules are tested on coord and on a real etcd 3.7, with the exact
replies: fields, revisions, error codes and texts. These rules differ:
"""

BEYOND = """There are larger differences too:

- what [programs on etcd's clients](etcd-clients.md#what-differs) may notice
- [all others](internals/divergence.md#from-etcds-behavior), with the reasons
"""

FIELDS = """## Fields of requests

Each field of etcd's requests is obeyed or refused. Unknown fields are ignored, as in etcd. These requests differ:

| request | coord | etcd 3.7 |
| --- | --- | --- |
| `UserAdd` with `hashedPassword` | The hash is stored. | It is dropped, and the empty password lets in. |
| `UserAdd` without a password | The user is locked until it gets one. | The empty password lets in. |
| `password` with `hashedPassword`, or either with `no_password` | It is refused. | One of them is dropped. |
| `hashedPassword` that is no bcrypt hash | It is refused. | The user is locked. |
| a new password for a user with `no_password` | It is refused. `coord user passwd` gives it one. | It is dropped. |
| a compare with a non-zero operand of another target | It is refused. | It compares with zero. |
| an unknown compare target or watch filter | It is refused. | The values count as equal, and the filter is skipped. |
| a list of alarms with a `memberID` | It has that member's alarms. | It has those of all members. |
| `Proclaim` or `Resign` whose name or lease contradicts the key | It is refused. | The key alone names the leader. |
| more than 129 levels, 65 536 operations or 262 144 fields | It is refused. | `--max-txn-ops` and the size count. |
| `Downgrade` | It is refused as unimplemented. | It is served. |
| a keys-only range | Its pairs have their leases, as up to etcd 3.6. | They have none, unless sorted by value. |
| `RangeStream` with a sort target but no order | The whole range is sorted. | Each chunk is sorted by itself. |
| `RangeStream` while users or roles change | Permissions at its start count. | It sends all chunks, and then fails. |
"""

TESTED = """## What is tested

| rules about | number |
| --- | --- |
{sections}

Each rule is a row in one of the files `tests/conformance/rows_*.py`: a sentence, a few requests, and their replies.
Random sequences of requests are compared too, and the output of the command line (`tests/cli/`).

```sh
make test-all     # on a coord node, and on its state machine alone
sudo apt-get install etcd-server etcd-client
make conformance  # on etcd, which it starts on free local ports
```

To add a rule, write a row, and run it on etcd first. Keys and revisions in a row are relative, so rows share a
server. A row that needs an empty store, or one that was never compacted, is marked `fresh`.

*`make docs` writes this page from the rows.*
"""


def table(head: str, rows: list[Row], other: str) -> str:
    """Return a table of rows. `other` names the field that holds etcd's behaviour."""
    lines = [f"| coord | {head} |", "| --- | --- |"]
    return "\n".join([*lines, *(f"| {row.rule} | {getattr(row, other)} |" for row in rows)])


def page() -> str:
    """Return the text of the page."""
    sections = Counter(row.section.partition(" ")[2].lower() for row in ROWS)
    parts = [
        OPENING.format(count=len(ROWS)),
        table("etcd", [row for row in ROWS if row.differs], "differs"),
        BEYOND,
        FIELDS,
        TESTED.format(sections="\n".join(f"| {title} | {number} |" for title, number in sections.items())),
    ]
    return "\n\n".join(part.rstrip() for part in parts) + "\n"


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
