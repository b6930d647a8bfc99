"""What `coord discover --watch` shows while its view changes."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from coord.cli.commands.services import discover
from coord.client.recipes.registration.instances import Instance


class Exhausted(Exception):
    """Ends the command, which would otherwise run forever."""


def updates_of(monkeypatch, first, *later):
    """Return the instances that came and went in each update. The view moves on while an update is being written."""
    view = SimpleNamespace(instances=first, is_stale=False)
    lists = list(later)
    updates = []

    def show(update):
        assert update.instances is view.instances
        updates.append((list(update.came), list(update.gone)))
        view.instances = lists.pop(0) if lists else view.instances

    pauses = iter(later)

    def pause(_):
        if next(pauses, None) is None:
            raise Exhausted

    monkeypatch.setattr(discover, "threading", SimpleNamespace(Event=lambda: SimpleNamespace(wait=pause)))
    with pytest.raises(Exhausted):
        discover._follow(view, show)
    return updates


def test_a_change_that_comes_while_an_update_is_written_is_shown_next(monkeypatch):
    a, b, c, moved = Instance("a"), Instance("b"), Instance("c"), Instance("b", {"zone": "x"})
    updates = updates_of(monkeypatch, (a, b), (b,), (Instance("b"), c), (moved, c), (moved, Instance("c")))
    assert updates == [([a, b], []), ([], [a]), ([c], []), ([moved], [])]


def test_a_change_does_not_compare_all_pairs_of_instances(monkeypatch):
    many = tuple(Instance(f"{number:03}") for number in range(100))
    compared = []
    for name in ("__eq__", "__ne__"):
        compare = getattr(Instance, name)
        monkeypatch.setattr(Instance, name, lambda *two, compare=compare: compared.append(two) or compare(*two))
    assert len(updates_of(monkeypatch, many, many[1:])) == 2
    assert len(compared) < 5
