"""Sentences about losses that must say no more than their facts record."""

import json

import pytest

from coord.explain.fact_wording import summary_of
from coord.explain.facts import Facts, How, Loss
from tests.cli.commands.monitoring.explain.key_history.test_ends import expiry, logged


def said(*losses):
    return summary_of(Facts(losses=losses))


def lost(how=How.REVOKE, at_s=1, **fields):
    return Loss(how=how, at_s=at_s, is_lost=True, **fields)


def test_a_break_is_not_attributed_to_a_command_because_programs_break_locks_too():
    assert said(lost(How.BREAK, locks=("a",), broken="a")).endswith("broke the lock a.")


@pytest.mark.parametrize("is_inherited", [False, True])
def test_a_lease_that_a_leader_took_over_is_not_said_to_have_had_no_renewal(is_inherited):
    summary = said(lost(How.EXPIRY, was_renewed=False, is_inherited=is_inherited))
    assert ("never received a renewal" in summary) != is_inherited


@pytest.mark.parametrize(("emptied_s", "opening"), [(2, "No"), (1, "For a time, no")])
def test_a_service_is_left_without_instances_only_by_its_newest_loss(emptied_s, opening):
    losses = [lost(at_s=at_s, services=("a",), emptied=("a",) * (at_s == emptied_s)) for at_s in (1, 2)]
    assert said(*losses).endswith(f". {opening} instance of a was left.")


def test_keys_that_a_node_has_not_examined_are_neither_called_locks_nor_counted():
    names = tuple("abcdefgh")
    summary = said(lost(services=names, emptied=names, has_more_locks=True))
    assert "an instance of the service c and possibly more:" in summary
    assert summary.endswith("No instance of a, b and c was left.")
    assert "lost the lock a, the lock b, the lock c and possibly more:" in said(lost(locks=names, has_more_locks=True))


@pytest.mark.parametrize(
    ("counts", "fields", "items"),
    [
        ([1], {}, "an item"),
        ([8], {}, "8 items"),
        ([64, 64, 2], {}, "130 items"),
        ([8], {"unexamined": 1}, "at least 8 items"),
        ([8], {"event": "client.session.lost"}, "at least 8 items"),
        ([1], {"event": "lease.mass.expired", "lease": "", "leases": 1}, "at least 1 item"),
    ],
)
def test_the_items_of_a_lost_worker_are_counted(counts, fields, items):
    (found,) = logged(*(expiry("f", locks=["q/held/owner"] * count) | fields for count in counts))
    assert f"lost {items} of the queue q" in found.summary
    assert Facts.imported(json.loads(json.dumps(found.facts.exported()))) == found.facts


def test_items_that_an_older_node_has_not_counted_are_not_said_to_be_one():
    assert "lost at least 1 item of the queue q" in said(lost(locks=("q/held/owner",)))
