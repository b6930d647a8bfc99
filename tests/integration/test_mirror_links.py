"""`coord mirror` when nodes fail, answers are lost, or another mirror comes in between."""

from __future__ import annotations

import json
import threading
import urllib.request
from base64 import b64decode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import coord
from bench.launcher import free_port, until
from coord.client.connection.endpoints import parse_endpoints
from coord.command_base.errors import CommandError
from coord.copying.mirror import engine
from coord.copying.mirror.changes import Change, TxnLimits
from coord.copying.mirror.engine import CheckpointConflict, Mirror
from coord.copying.mirror.json_client import Cluster, Json, MirrorError
from coord.copying.mirror.key_filter import KeyMapping
from coord.copying.mirror.preflight import starting_checkpoint
from coord.errors import ResourceExhausted

from .mirrors import TIMEOUT_S, Two, emptied, interval, mirror, sides, text, wait_equal

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    flags = ("--watch-progress-notify-interval=100ms",)
    with sides(tmp_path_factory.mktemp("sides"), "coord", "coord", flags=flags) as (source, target):
        yield source, target


@pytest.fixture
def two(started: Two) -> Two:
    return emptied(started)


def test_it_goes_on_after_each_side_was_down(two: Two, tmp_path: Path) -> None:
    source, target = two
    source.put("a")
    with (tmp_path / "told").open("w") as report, mirror(source, target, stderr=report):
        wait_equal(source, target)
        for side in (source, target):
            node = side.cluster["n1"]
            node.kill()
            if side is target:
                source.delete("a")
            until(
                lambda: "cannot be reached" in (tmp_path / "told").read_text(), TIMEOUT_S, "the report of the failure"
            )
            node.start()
            source.put("b", node.log_path.name)
            wait_equal(source, target)
            until(
                lambda: "both sides answer again" in (tmp_path / "told").read_text(), TIMEOUT_S, "the report of its end"
            )
            report.truncate(0)


@pytest.mark.nightly
def test_the_lag_is_a_metric_that_grows_while_the_source_is_away(two: Two) -> None:
    source, target = two
    port = free_port()

    def metrics() -> dict[str, float]:
        with suppress(OSError), urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=5) as answer:
            lines = [line.split() for line in answer.read().decode().splitlines() if not line.startswith("#")]
            return {name: float(value) for name, value in lines}
        return {}

    last = source.put("a")
    with mirror(source, target, f"--metrics=127.0.0.1:{port}"):
        until(lambda: metrics().get("coord_mirror_revision") == last, TIMEOUT_S, "the revision")
        assert metrics()["coord_mirror_changes_total"] == 1
        assert metrics()["coord_mirror_lag_revisions"] == 0
        source.cluster["n1"].kill()
        until(lambda: metrics()["coord_mirror_lag_seconds"] > 3, TIMEOUT_S, "a lag")
        source.cluster["n1"].start()
        until(lambda: metrics()["coord_mirror_lag_seconds"] < 3, TIMEOUT_S, "no lag")


@pytest.mark.nightly
def test_it_leaves_a_node_that_hangs(tmp_path: Path) -> None:
    """The kernel of such a node keeps the connection of the watch alive."""
    places = tmp_path / "three", tmp_path / "one"
    for place in places:
        place.mkdir()
    with (
        sides(places[0], "coord", size=3) as (source,),
        sides(places[1], "coord") as (target,),
        mirror(source, target),
    ):
        source.put("a")
        wait_equal(source, target)
        if source.cluster.leader() == "n1":
            with coord.connect_sync(source.cluster.endpoints) as client:
                client.move_leader()
            source.cluster.leader(besides="n1")
        # The others go on without a pause, so that each call finds one that answers.
        source.cluster.pause("n1")
        source.cluster.put("b")
        until(lambda: "b" in target.values(), TIMEOUT_S, "a change through another node")
        source.cluster.resume("n1")


@pytest.mark.nightly
def test_keys_that_seldom_change_are_not_overtaken_by_a_compaction(two: Two) -> None:
    source, target = two

    def checkpoint() -> int:
        (pair,) = target.call("kv/range", key=text("coord/mirror/a/")).get("kvs", [{"value": ""}])
        return int(json.loads(b64decode(pair["value"]) or b'{"revision":0}')["revision"])

    source.put("a/1")
    with mirror(source, target, "--prefix=a/"):
        wait_equal(source, target, "a/")
        last = source.put("other")
        until(lambda: checkpoint() >= last, TIMEOUT_S, "the checkpoint of the last revision")


class LossyClient(Cluster):
    """Loses the answer of each fourth transaction, after it was applied."""

    count = 0

    def call(self, path: str, body: Json, bytes_max: int = 1 << 30) -> Json:
        answer = super().call(path, body, bytes_max)
        self.count += path == "kv/txn"
        if path == "kv/txn" and not self.count % 4:
            raise MirrorError("lost", is_transient=True)
        return answer


Make = Callable[..., Mirror]


@pytest.fixture
def make(two: Two) -> Iterator[Make]:
    """A function that makes a mirror of all keys, of the given owner."""
    with ExitStack() as open_ones:

        def make_one(owner: str, kind: type[Cluster] = Cluster) -> Mirror:
            source, target = (parse_endpoints(side.endpoint) for side in two)
            clusters = Cluster("source", source, 5, 5), kind("target", target, 5, 5)
            for cluster in clusters:
                open_ones.callback(cluster.close)
            return Mirror(
                *clusters,
                KeyMapping(b"", b""),
                TxnLimits(4, 10_000),
                lambda lease: pytest.fail(f"no import has left batch {lease}"),
                owner,
                lambda report: None,
            )

        yield make_one


def begin(mirror: Mirror) -> None:
    mirror.begin(*starting_checkpoint(mirror.source, mirror.target, mirror.mapping, mirror.owner, is_replacing=False))


def test_a_lost_answer_doubles_nothing(two: Two, make: Make, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(engine, "RETRY_PAUSE_S", 0.01)
    mirror = make("losing", LossyClient)
    begin(mirror)
    ended: list[str] = []

    def run() -> None:
        try:
            mirror.run()
        except CommandError as error:
            ended.append(error.text)

    thread = threading.Thread(target=run)
    thread.start()
    source, target = two
    try:
        for number in range(60):
            source.txn(*(f"{key}" for key in range(number % 9 + 1)), value=f"{number}")
        wait_equal(source, target)
    finally:
        begin(make("next"))
        thread.join()
    assert ended == [
        "another mirror has taken over these keys, or the key that records this mirror's progress was deleted from the "
        "target, so this mirror has stopped"
    ]
    versions = [{key: pair["version"] for key, pair in side.pairs().items()} for side in two]
    assert versions[0] == versions[1]


def test_a_mirror_that_was_taken_over_writes_nothing(two: Two, make: Make) -> None:
    old = make("old")
    new = make("new")
    begin(old)
    begin(new)
    with pytest.raises(CheckpointConflict):
        old._write([Change(b"late", b"")], old.checkpoint)
    assert two[1].values() == {}


def test_grpc_does_all_that_the_gateway_does(two: Two, make: Make) -> None:
    mirror = make("grpc")
    large = "x" * 1_000_000
    mirror.source._lacks_gateway = mirror.target._lacks_gateway = True
    for number in range(6):
        revision = two[0].put(f"{number}", large)
    begin(mirror)
    assert mirror.compare() == 6
    assert two[1].values() == two[0].values()
    two[0].delete("5")
    with mirror.source.watch(b"5", revision + 1) as stream:
        while not (message := stream.next(TIMEOUT_S) or {}).get("events"):
            assert message
    assert [event["type"] for event in message["events"]] == ["DELETE"]
    with pytest.raises(MirrorError, match="requested lease not found"):
        mirror.source.call("lease/revoke", {"ID": "7"})
    with pytest.raises(ResourceExhausted, match="larger than 1 MiB"):
        mirror.source.call("kv/range", interval(""), 1 << 20)
    assert "users" not in mirror.source.call("auth/user/list", {})
