"""The one sentence that sums up the changes in the plain report."""

from __future__ import annotations

from typing import Any

from coord.cli.commands.monitoring.explain.report import folded_changes
from coord.explain.incident import Incident


def action(event: str, **fields: Any) -> Incident:
    return Incident("action", None, 0.0, 0.0, "Any wording.", "", ({"event": f"client.{event}", **fields},))


def test_each_kind_of_operation_has_its_author() -> None:
    root = {"client": "setup[12]@web", "user": "root", "peer": "10.0.0.7:4711"}
    changes = [
        action("access.changed", operation="auth_enable", client="harden.py", peer="10.0.0.9"),
        action("quota.changed", **root),
        action("history.compacted", **root),
        action("order.ended", operation="member_remove", outcome="no such member", **root),
        action("connection.ended", client="victim"),
    ]
    assert folded_changes(changes, None) == [
        "Changes: auth_enable by harden.py at 10.0.0.9; quota changed, history compacted, member_remove requested by "
        "setup (user root) at 10.0.0.7; connection ended. --verbose shows them."
    ]


def test_many_authors_are_cut_short_and_hide_no_operation() -> None:
    changes = [action("access.changed", operation="user_add", client=f"job-{number}") for number in range(1000)]
    changes.insert(500, action("access.changed", operation="auth_disable", client="oops"))
    [said] = folded_changes(changes, None)
    assert "user_add (1000) by job-0" in said
    assert "auth_disable by oops" in said
    assert len(said) < 200
