"""Advice that can cost data says when it is safe. These are the messages that no test of their own command shows."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from coord.cli.commands.users import cert_keys
from coord.cli.main import main
from coord.command_base.errors import CommandError, describe_error
from coord.copying.mirror import cutover
from coord.copying.mirror.json_client import MirrorError
from coord.errors import FailedPrecondition, Kind
from coord.explain.evidence import SAYS
from coord.explain.rules.alarms import QUOTA_ADVICE
from coord.hosts.setup import keys, membership
from coord.observe.events import CATALOGUE
from tests.explain.test_questions import DENIED, explained


@pytest.mark.parametrize(
    ("kind", "advice"),
    [
        (Kind.NO_LEADER, "this member is not in touch with a leader, but others may be"),
        (Kind.FUTURE_REVISION, "use an earlier one, or omit it in a read"),  # a compaction needs a revision
        (Kind.PEER_URL_EXISTS, "remove that member if it is permanently lost"),
        (Kind.AUTH_NEEDS_ROOT, "After 'coord auth disable', every client could read and change everything"),
    ],
)
def test_the_hint_for_an_error_of_the_cluster(kind, advice):
    assert advice in describe_error(FailedPrecondition(f"etcdserver: {kind.value}"))[1]


@pytest.mark.parametrize(
    ("event", "advice"),
    [
        ("state.check.failed", "If all are listed, first find out which is right"),
        ("config.restart.needed", "only one member at a time"),
        ("lease.clock.delayed", "at most the longest stall plus one TTL"),
        ("node.directory.full", "outside that directory"),
    ],
)
def test_the_meaning_of_an_event(event, advice):
    assert advice in CATALOGUE[event].meaning


def test_the_help_of_prune_names_all_that_it_deletes(capsys):
    assert main(["apply", "--help"]) == 0
    said = " ".join(capsys.readouterr().out.split())
    assert "Also delete the role of the same name, unless another user has it, and the quota" in said


@pytest.mark.parametrize("event", ["client.lease.revoked", "client.lock.deleted"])
def test_evidence_says_that_the_peer_is_the_client_that_asked(event):
    assert "at the request of {peer}" in SAYS[event]


def test_the_help_of_disarm_does_not_replace_all_members(capsys):
    assert main(["alarm", "disarm", "--help"]) == 0
    said = " ".join(capsys.readouterr().out.split())
    assert "find out which ones have the correct data before you replace any" in said


def test_explain_deletes_only_keys_that_nobody_needs():
    refusal = {"prefix": "shop/", "peer": "10.0.0.1", "used": 9, "limit": 9, "unit": "keys"}
    (incident,) = explained(("client.quota.exceeded", refusal))[1].incidents()
    assert "keys that nobody needs" in incident.advice
    assert "keys that nobody needs" in QUOTA_ADVICE


def test_explain_gives_access_back_only_after_a_mistake():
    change = {"operation": "user_delete", "users": ["ann"], "is_loss": True}
    (incident,) = explained(("client.access.changed", change), DENIED)[1].incidents()
    assert incident.advice.startswith("If the change was a mistake, undo it.")


def test_a_host_that_was_removed_during_its_join_keeps_its_data(monkeypatch):
    monkeypatch.setattr(membership, "member_at", lambda *_: None)
    with pytest.raises(CommandError, match="the cluster has removed this member") as refused:
        membership.promote(None, None)
    assert "'coord leave', which moves its data aside" in refused.value.hint


@pytest.mark.parametrize(
    ("is_down", "advice"),
    [(True, "if it is permanently lost"), (False, "if the other members form a majority without it")],
)
def test_a_member_that_stands_in_the_way_of_cert_require(monkeypatch, is_down, advice):
    def key_status(_):
        if is_down:
            raise CommandError("connection refused")
        return SimpleNamespace(key=b"other")

    monkeypatch.setattr(keys, "key_status", key_status)
    monkeypatch.setattr(cert_keys, "evolve", lambda *_, **__: SimpleNamespace(client=nullcontext))
    with pytest.raises(CommandError) as refused:
        cert_keys._ask(None, SimpleNamespace(name="n2", key=b"key", client_urls=()))
    assert advice in refused.value.hint


def test_a_lease_that_the_target_refuses_is_revoked_only_after_its_owner_has_stopped(monkeypatch):
    def refuse(*_):
        raise MirrorError("the target refuses") from FailedPrecondition("a lease id must be positive")

    monkeypatch.setattr(cutover, "leased", lambda _: [(b"key", b"", -5)])
    monkeypatch.setattr(cutover, "ttl_s_of", lambda *_: 60)
    with pytest.raises(CommandError) as refused:
        cutover.end_mirror(SimpleNamespace(source=None, target=SimpleNamespace(call=refuse)))
    assert refused.value.hint.startswith("stop the owner of the lease -5")
