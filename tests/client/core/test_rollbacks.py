"""S57: which answers prove to a client that its cluster has gone back."""

from random import Random
from types import SimpleNamespace

import pytest

from coord import op
from coord.client import requests
from coord.client.connection.endpoints import Rotation, parse_endpoints
from coord.client.core.calls import NEVER, Call, Connection, Subscription
from coord.client.core.client_core import ClientCore
from coord.client.core.watch_state import WatchState
from coord.codec import encode
from coord.errors import Behind, ClientExpired, Compacted, OutcomeUnknown, SequenceClosed, SequenceReused
from coord.protocol.client_protocol import Frame
from coord.protocol.cluster_ids import restored_id
from coord.protocol.ops import Method, Notification, Op, ServerMessage

GET = Method.RANGE, [b"k"]
SERIALIZABLE = Method.RANGE, requests.range_(b"k", {"serializable": True}, 274).arguments
PUT = Op.PUT, [b"k", b""]


class Rig:
    """A client that has seen revision 274, and then gets a new connection."""

    def __init__(self, revision=274):
        self.core = ClientCore(Rotation(parse_endpoints("n1:1"), Random(1)), revision=revision)
        self.losses = []
        self.core.on_restored = self.losses.append
        self.connection = self.connect()

    def connect(self):
        connection = self.core.active = Connection(self.core.rotation.endpoints[0])
        self.core.opened(connection)
        return connection

    def answer(self, request, revision, *, sends=1, error=None):
        code, arguments = request
        call = Call(self.core.next_id(), isinstance(code, Op), int(code), arguments, 1000, NEVER, object(), sends=sends)
        self.reply_to(call, revision, None, error)

    def put(self):
        call = Call(self.core.next_id(), True, int(Op.PUT), [b"k", b""], 1000, NEVER, object())
        self.core.submit(call)
        return call

    def reply_to(self, call, revision, result, error=None):
        self.connection.pending[call.id] = call
        reply = [call.id, revision, result, error and error._to_wire()]
        self.core._handle_replies(self.connection, Frame(ServerMessage.REPLIES, 1, 1, 1, 1, [reply]), 0.0)

    def create(self, subscription, revision):
        self.reply_to(subscription.call, revision, [subscription.state.watch_id, revision + 1])

    @property
    def checks(self):
        return [call for call in self.core.outbox if call.code == Method.MEMBER_LIST]


@pytest.mark.parametrize(("request_", "sends"), [(GET, 1), (GET, 2), (PUT, 1), ((Method.MEMBER_LIST, [True]), 1)])
def test_a_fresh_linearizable_answer_is_proof_once(request_, sends):
    rig = Rig()
    rig.answer(request_, 274, sends=sends)
    assert not rig.losses
    for revision in (66, 65):
        rig.answer(request_, revision, sends=sends)
    assert len(rig.losses) == 1
    assert rig.core.revision == 66


@pytest.mark.parametrize(
    ("request_", "options"),
    [
        (PUT, {"sends": 2}),
        (SERIALIZABLE, {}),
        (SERIALIZABLE, {"error": Behind("behind")}),
        ((Method.MEMBER_LIST, [False]), {}),
        ((Method.STATUS, []), {}),
        ((Method.LEASE_KEEP_ALIVE, [[7]]), {}),
    ],
)
def test_any_other_low_answer_only_makes_the_client_ask_once(request_, options):
    rig = Rig()
    for _ in range(2):
        rig.answer(request_, 66, **options)
    assert (rig.losses, rig.core.revision) == ([], 274)
    (check,) = rig.checks
    rig.reply_to(check, 66, [])
    assert rig.losses


@pytest.mark.parametrize(
    "read",
    [
        lambda seen: requests.range_(b"k", {"serializable": True}, seen),
        lambda seen: requests.txn([], [op.get(b"a", serializable=True)], [op.get(b"b", serializable=True)], seen),
    ],
)
def test_a_serializable_read_stops_waiting_for_a_revision_that_is_gone(read):
    rig = Rig()
    call = Call(rig.core.next_id(), False, int(read(274).code), read(274).arguments, 1000, NEVER, object())
    rig.reply_to(call, 66, None, Behind("behind"))
    assert encode(call.arguments) == encode(read(274).arguments)
    rig.reply_to(*rig.checks, 66, [])
    rig.reply_to(call, 66, None, Behind("behind"))
    assert encode(call.arguments) == encode(read(66).arguments)


@pytest.mark.parametrize("error", [SequenceClosed("closed"), SequenceReused("reused")])
@pytest.mark.parametrize("doubt", ["", "no answer"])
def test_a_write_leaves_an_id_that_another_client_has_too_unless_it_may_be_applied(error, doubt):
    rig = Rig()
    rig.core.sequencer.registered(7)
    put = Call(rig.core.next_id(), True, int(Op.PUT), [b"k", b""], 1000, NEVER, object(), doubt=doubt)
    rig.core.submit(put)
    rig.core.take_frames(rig.connection)
    rig.reply_to(put, 66, None, error)
    assert [call.code for call in rig.core.outbox] == ([] if doubt else [Op.REGISTER])
    assert list(rig.core.sequencer.waiting) == ([] if doubt else [put])


def restore(rig):
    assert rig.core.follow(SimpleNamespace(cluster_id=restored_id(1, 1), choices=(), first_revision=0))


def roll_back(rig):
    rig.answer(GET, 66)


def a_registered_client():
    rig = Rig()
    rig.core.cluster_id = 1
    rig.core.sequencer.registered(7)
    return rig


@pytest.mark.parametrize("go_back", [restore, roll_back])
@pytest.mark.parametrize("has_waited", [False, True])
def test_a_write_that_the_old_cluster_never_got_is_sent_only_under_a_new_id(go_back, has_waited):
    """Under an id that the cluster refuses, one slow or lost attempt would leave the write in doubt for no reason."""
    rig = a_registered_client()
    put = rig.put() if has_waited else None
    go_back(rig)
    put = put or rig.put()
    (registration,) = rig.core.outbox
    rig.core.take_frames(rig.connection)
    assert (registration.code, put.sends) == (Op.REGISTER, 0)
    rig.reply_to(registration, 66, 9)
    rig.core.take_frames(rig.connection)
    assert (put.sequence.client_id, put.number, put.sends) == (9, 1, 1)


@pytest.mark.parametrize("go_back", [restore, roll_back])
def test_a_write_that_the_old_cluster_may_have_applied_stays_in_doubt(go_back):
    """S17."""
    rig = a_registered_client()
    put = rig.put()
    rig.core.take_frames(rig.connection)
    rig.core.lost(rig.connection, "reset", 0.0)
    rig.connection = rig.connect()
    go_back(rig)
    assert put.sequence.client_id not in (0, 7), "the old id may now be another client's"
    rig.reply_to(put, 66, None, ClientExpired("register again"))
    assert isinstance(put.error, OutcomeUnknown)


def test_a_client_that_is_still_registering_does_not_register_twice():
    rig = Rig()
    rig.put()
    roll_back(rig)
    assert [call.code for call in rig.core.outbox] == [Op.REGISTER]


def test_a_write_that_was_given_up_during_the_outage_starts_no_registration():
    rig = a_registered_client()
    rig.core.abandon(rig.put())
    restore(rig)
    assert not rig.core.outbox
    assert not rig.core.sequencer.has_id


def test_a_restored_cluster_with_lower_revisions_is_not_taken_for_a_rollback_too():
    rig = Rig()
    rig.core.cluster_id = 1
    rig.core.watches.receive(rig.connection, [[Notification.PROGRESS, [], 274]], 0.0)
    restore(rig)
    rig.connection = rig.connect()
    rig.answer(GET, 66)
    assert len(rig.losses) == 1


def test_a_command_and_a_script_without_logging_show_the_warning(monkeypatch, capsys):
    monkeypatch.setattr("coord.client.log._is_set_up", lambda: False)
    Rig().answer(PUT, 66)
    assert "has gone back to an earlier state" in capsys.readouterr().err


def test_a_slow_answer_is_no_proof():
    rig = Rig()
    rig.answer(PUT, 300)
    rig.answer(GET, 280)
    assert not rig.losses
    assert not rig.checks


def test_the_progress_of_a_quiet_watch_counts_as_seen():
    rig = Rig(revision=10)
    watch = Subscription(WatchState(0, b"k", b"", 0))
    rig.core.watches.subscribe(watch)
    rig.create(watch, 10)
    rig.core.watches.receive(rig.connection, [[Notification.PROGRESS, [], 274]], 0.0)
    rig.core.lost(rig.connection, "reset", 0.0)
    rig.connection = rig.connect()
    rig.create(watch, 66)
    rig.reply_to(*rig.checks, 66, [])
    assert isinstance(watch.error, Compacted)


def test_a_watch_without_a_node_ends_when_it_gets_one_unless_it_has_no_revision_yet():
    rig = Rig()
    older = Subscription(WatchState(0, b"k", b"", 275))
    from_now = Subscription(WatchState(0, b"k", b"", 0))
    later = Subscription(WatchState(0, b"k", b"", 67))
    for watch in (older, from_now):
        rig.core.watches.subscribe(watch)
    rig.answer(GET, 66)
    rig.core.watches.subscribe(later)
    for watch in (older, from_now, later):
        rig.create(watch, 66)
    assert isinstance(older.error, Compacted)
    assert from_now.error is later.error is None
