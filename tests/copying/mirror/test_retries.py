"""A mirror outlasts what etcd answers while it restarts or its users change, and ends where waiting cannot help."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any, cast

import pytest
from attrs import define, field

from coord.client.connection.endpoints import parse_endpoints
from coord.command_base.errors import CommandError
from coord.copying.importer.keys import LeaseGranter
from coord.copying.mirror import engine
from coord.copying.mirror.changes import TxnLimits, WatchMessage
from coord.copying.mirror.checkpoint import Checkpoint
from coord.copying.mirror.cutover import end_mirror, finish
from coord.copying.mirror.json_client import Cluster, Connection, Json, MirrorError, Stream, WatchIdle
from coord.copying.mirror.key_filter import KeyMapping
from coord.copying.mirror.retries import DENIALS_MAX, FAILURES_MAX
from coord.errors import PermissionDenied
from coord.limits import MIB
from simulators.fuzz.mirror import InMemory, Stopped

DOWN = MirrorError("the source cannot be reached", is_transient=True)
DENIED = MirrorError("the source refuses: etcdserver: permission denied")
DENIED.__cause__ = PermissionDenied("etcdserver: permission denied")


@define(eq=False)
class Scripted(Cluster):
    """Answers its first reads with `errors`. Each login gets another token."""

    errors: list[tuple[int, str]] = field(factory=list)
    logins: int = 0

    def _connect(self) -> tuple[socket.socket, Connection]:
        return socket.socket(), Answers(self)


@define
class Answers:
    cluster: Scripted

    def call(self, path: str, body: Json, token: str, bytes_max: int) -> Iterator[Json]:
        if path == "auth/authenticate":
            self.cluster.logins += 1
            yield {"result": {"token": f"token {self.cluster.logins}"}}
        elif self.cluster.errors:
            code, message = self.cluster.errors.pop(0)
            yield {"error": {"code": code, "message": message}}
        else:
            yield {"result": {"token": token}}


def answer_after(*errors: tuple[int, str], endpoints: str = "a") -> Json:
    with closing(Scripted("source", parse_endpoints(endpoints), 1, 1, user="root", errors=list(errors))) as cluster:
        return cluster.call("kv/range", {})


@pytest.mark.parametrize(
    "error",
    [
        (1, "grpc: the client connection is closing"),
        (2, "raft: stopped"),
        (9, "etcdserver: not capable"),
        (9, "etcdserver: rpc not supported for learner"),
        (13, "stream terminated by RST_STREAM with error code: NO_ERROR"),
        (14, "transport is closing"),
    ],
)
def test_a_node_that_starts_or_stops_is_left_for_another_or_asked_later(error: tuple[int, str]) -> None:
    assert answer_after(error, endpoints="a,b")
    with pytest.raises(MirrorError, match=error[1]) as raised:
        answer_after(error)
    assert raised.value.is_transient


@pytest.mark.parametrize(
    "error",
    [
        (16, "etcdserver: invalid auth token"),
        (3, "etcdserver: revision of auth store is old"),
        (2, "auth: revision in header is old"),
    ],
)
def test_a_token_that_has_ended_is_replaced(error: tuple[int, str]) -> None:
    assert answer_after(error) == {"token": "token 2"}
    with pytest.raises(MirrorError) as raised:
        answer_after(error, error)
    assert raised.value.is_transient


def test_a_wrong_request_is_not_repeated() -> None:
    with pytest.raises(MirrorError, match="too many operations") as raised:
        answer_after((3, "etcdserver: too many operations in txn request"), endpoints="a,b")
    assert not raised.value.is_transient


def test_a_silent_watch_is_no_failure() -> None:
    def silent() -> Iterator[Json]:
        yield {"result": {"header": {"revision": "7"}, "created": True}}
        raise TimeoutError

    with closing(Stream("source", parse_endpoints("a")[0], socket.socket(), silent())) as stream:
        assert stream.next(60) == WatchMessage(7, [], is_created=True)
        with pytest.raises(WatchIdle):
            stream.next(60)


def test_the_events_of_a_watch_are_decoded() -> None:
    events = [
        {"kv": {"key": "YQ==", "value": "Yg==", "mod_revision": "5", "lease": "9"}},
        {"kv": {"key": "Yw==", "mod_revision": "6"}},
        {"kv": {"key": "YQ==", "mod_revision": "6"}, "type": "DELETE"},
    ]
    results = [
        {"header": {"revision": "7"}, **one} for one in ({"events": events, "fragment": True}, {}, {"created": True})
    ]
    answers = iter([{"result": one} for one in results])
    with closing(Stream("source", parse_endpoints("a")[0], socket.socket(), answers)) as stream:
        messages = [stream.next(60) for _ in results]
    assert messages[0] == WatchMessage(7, [(5, b"a", b"b", 9), (6, b"c", b"", 0), (6, b"a", None, 0)], is_fragment=True)
    assert [one.is_progress for one in messages] == [False, True, False]


@define
class Run:
    """A mirror of one key between clusters in memory."""

    source: InMemory = field(factory=lambda: InMemory.new("source"))
    target: InMemory = field(factory=lambda: InMemory.new("target"))
    failures: list[str] = field(factory=list)

    def mirror(self, *steps: Exception | Callable[[], Any] | None) -> engine.Mirror:
        """Return the mirror. Each call of the source first takes a step, and `Stopped` comes after the last."""
        left = list(steps)

        def before() -> None:
            step = left.pop(0) if left else Stopped()
            if isinstance(step, Exception):
                raise step
            if step is not None:
                step()

        def note(error: str) -> None:
            self.failures += filter(None, [error])

        self.source.history.append({b"key": b"value"})
        self.source.before = before
        limits = TxnLimits(3, MIB)
        mirror = engine.Mirror(self.source, self.target, KeyMapping(b"", b""), limits, lambda _: None, "m", note)
        mirror.begin(Checkpoint(0, b"", "m"), 0)
        return mirror


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch) -> Run:
    monkeypatch.setattr(engine, "RETRY_PAUSE_S", 0.0)
    monkeypatch.setattr(engine, "TICK_S", 0.0)
    return Run()


SERVED = (None,) * 12


def test_a_user_who_was_served_may_be_refused_for_a_while(run: Run) -> None:
    with pytest.raises(MirrorError, match="permission denied"):
        run.mirror(*SERVED, *[DENIED] * DENIALS_MAX, *SERVED, *[DENIED] * (DENIALS_MAX + 1)).run()
    assert len(run.failures) == 2 * DENIALS_MAX


def test_a_user_may_be_refused_right_after_the_first_copy(run: Run) -> None:
    with pytest.raises(Stopped):
        run.mirror(*SERVED[:2], DENIED, *SERVED).run()
    assert run.failures == [DENIED.text]


def test_a_user_may_be_refused_during_the_first_copy(run: Run) -> None:
    run.source.history.append({b"%d" % number: b"" for number in range(40)})
    mirror = run.mirror(*SERVED, *SERVED)

    def refuse_once() -> None:
        if mirror.written and not run.failures:
            raise DENIED

    run.target.before = refuse_once
    with pytest.raises(Stopped):
        mirror.run()
    assert (run.target.values(), run.failures) == (run.source.values(), [DENIED.text])


def test_a_user_who_was_never_served_is_told_at_once(run: Run) -> None:
    with pytest.raises(MirrorError, match="permission denied"):
        run.mirror(None, DENIED, DENIED).run()
    assert not run.failures


def test_an_idle_watch_is_opened_again_without_a_word(run: Run) -> None:
    # The first calls compare the keys, and ask for the revision and the release.
    mirror = run.mirror(*SERVED[:4], WatchIdle(), lambda: run.source.history.append({b"new": b""}), *SERVED)
    with pytest.raises(Stopped):
        mirror.run()
    assert (run.target.values(), run.failures) == (run.source.values(), [])


@pytest.mark.parametrize("why", ["went back from revision 2 to 1", "is now a different cluster, with the id 7"])
def test_a_source_that_comes_back_with_other_data_ends_the_mirror(run: Run, why: str) -> None:
    change = run.source.history.pop if "back" in why else lambda: setattr(run.source, "id", 7)
    with pytest.raises(CommandError, match=why) as refused:
        run.mirror(*SERVED, DOWN, change, *SERVED).run()
    assert refused.value.hint.index("first save a backup of the target") < refused.value.hint.index("--replace")


@pytest.mark.parametrize("calls_before", range(5))
def test_the_cutover_outlasts_a_restart_at_any_call(run: Run, calls_before: int) -> None:
    mirror = run.mirror(*SERVED[:calls_before], DOWN, DOWN, DOWN, *SERVED)
    assert finish(mirror, lambda: end_mirror(mirror)).keys == 1
    assert run.failures
    assert list(run.target.at()) == [b"key"]


def test_the_cutover_names_a_lease_that_only_etcd_can_have() -> None:
    with pytest.raises(CommandError, match="cannot import the lease -5") as refused:
        LeaseGranter(cast(Any, None), lambda _: 60, set()).need(-5)
    assert refused.value.hint.startswith("stop the lease's owner")


def test_the_cutover_gives_up_on_a_source_that_stays_away(run: Run) -> None:
    mirror = run.mirror(*[DOWN] * (FAILURES_MAX + 1))
    with pytest.raises(MirrorError, match="cannot be reached"):
        finish(mirror, lambda: end_mirror(mirror))
