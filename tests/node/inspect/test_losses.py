"""Nodes log what takes history, keys or access from clients, and `incidents` names it."""

from __future__ import annotations

import re
import shlex
from contextlib import suppress

import pytest
import trio
import trio.testing

from coord.errors import ApiError
from coord.limits import KIB, LARGE_DELETE_KEYS
from coord.mvcc.auth.store import Login
from coord.observe.metrics import Metrics, render
from coord.observe.recent import ProcessLines
from coord.protocol.ops import Method, OldPassword, Op
from coord.server.monitoring.metrics import collect
from coord.testing.cluster import open_cluster
from coord.testing.sim.node import SimClient

ROOT = Login("root", 0, "10.0.0.1:1")
HASH = "$2a$04$" + "." * 53
APP = [b"app/", b"app0"]


def play(scene, size=1, **options):
    """Return the summaries of the incidents by their kind."""

    async def main():
        async with open_cluster(size, founds_newest=True, **options) as cluster:
            root = SimClient(cluster.node(await cluster.leader()), login=ROOT)
            await root.put(b"first", b"")
            await scene(cluster, root)
            await trio.sleep(1)
            assert not any(HASH.encode() in line for line in root.node.env.log.recent.lines.values())
            rows = (await root.request(Method.INCIDENTS, []))[0]
            return [(row[0], row[4]) for row in rows if row[0] != "warning"]

    return trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def fill(client, count, lease=0):
    for first in range(0, count, 250):
        numbers = range(first, min(first + 250, count))
        await client.write_many([[0, int(Op.PUT), None, [b"app/%d" % one, b"", lease]] for one in numbers])


@pytest.mark.parametrize(
    ("write", "count", "says"),
    [
        ((Op.DELETE_RANGE, APP), 1_000, "(user root) at 10.0.0.1:1 deleted 1,000 keys with the prefix app/ (revis"),
        ((Op.DELETE_RANGE, [b"\0", b"\0"]), 999, "deleted 1,000 keys with no common prefix (revision 1002)."),
        ((Op.TXN, [[], [[2, APP], [1, [b"z", b""]]], []]), 1_000, "1,000 keys with the prefix app/ in a transaction"),
        ((Op.TXN, [[], [[2, APP], [1, [b"z", b""]]], []]), 999, ""),
        ((Op.LEASE_REVOKE, [255]), 1_000, "root) at 10.0.0.1:1 revoked the lease ff, which deleted 1,000 keys"),
    ],
)
def test_a_large_delete(write, count, says):
    async def scene(cluster, root):
        async with cluster.client("app") as client:
            await client.lease_grant(3, lease=255)
        await fill(root, count, 255)
        await root.write(*write)
        await trio.sleep(5)

    found = play(scene)
    assert [(kind, says in summary) for kind, summary in found] == [("large_delete", True)] * bool(says), found


@pytest.mark.parametrize("is_renewed", [False, True])
def test_many_keys_that_expire_are_an_incident_only_if_their_lease_was_renewed(is_renewed):
    async def scene(cluster, root):
        async with cluster.client("app") as client:
            # An earlier lease with the same id must not count.
            await client.lease_grant(3, lease=255)
            await client.lease_keep_alive_once(255)
            await client.lease_revoke(255)
            await client.lease_grant(3, lease=255)
            if is_renewed:
                await client.lease_keep_alive_once(255)
        await fill(root, LARGE_DELETE_KEYS, 255)
        await trio.sleep(5)

    found = [
        (kind, summary.startswith("The lease ff expired") and "The holder was app at" in summary)
        for kind, summary in play(scene)
    ]
    assert found == [("large_delete", True)] * is_renewed


@pytest.mark.slow
def test_repeated_deletes_are_one_incident_and_only_their_member_logs_them():
    async def scene(cluster, root):
        for count in (LARGE_DELETE_KEYS, 1_200, *[LARGE_DELETE_KEYS] * 3):
            await fill(root, count)
            await root.write(Op.DELETE_RANGE, APP)
        await trio.sleep(1)
        logged = [b"".join(cluster.node(name).env.log.recent.lines.values()) for name in cluster.names]
        assert sorted(lines.count(b"client.keys.deleted") for lines in logged) == [0, 0, 5]

    ((_, summary),) = play(scene, 3)
    assert "deleted 1,200 keys with the prefix app/ (revision 2204)." in summary
    assert re.search(r"In all, that happened at least 5 times up to \S+ That deleted at least 5,200 keys.$", summary)


REVOKE = (Op.USER_REVOKE, ["ann", "app"])
GRANT = (Op.USER_GRANT, ["ann", "app"])


@pytest.mark.slow
@pytest.mark.parametrize("is_audited", [False, True])
@pytest.mark.parametrize(
    ("changes", "key", "says"),
    [
        (
            [REVOKE],
            b"app/a",
            "The user root at 10.0.0.1:1 revoked the role app from ann. After that, ann was refused 1",
        ),
        ([(Op.ROLE_REVOKE, ["app", *APP])], b"app/a", "removed the permission for app/ … app0 from the role app"),
        ([(Op.ROLE_GRANT, ["app", 0, *APP])], b"app/a", "narrowed the permission for app/ … app0 of the role app"),
        ([(Op.ROLE_DELETE, ["app"])], b"app/a", "deleted the role app, which ann had"),
        ([(Op.USER_DELETE, ["ann"])], b"app/a", "deleted the user ann"),
        ([(Op.USER_PASSWORD, ["ann", HASH]), REVOKE], b"app/a", "changed the password of ann"),
        ([(Op.USER_PASSWORD, ["ann", HASH, int(OldPassword.STAYS)])], b"other", ""),
        ([(Op.ROLE_GRANT, ["app", 0, b"more"])], b"other", ""),
        ([REVOKE, GRANT], b"other", ""),
        ([(Op.USER_DELETE, ["bob"])], b"other", ""),
    ],
)
def test_the_change_behind_a_refusal(changes, key, says, is_audited):
    async def scene(cluster, root):
        users = [(Op.USER_ADD, [name, HASH]) for name in ("root", "ann", "bob")]
        roles = [(Op.ROLE_ADD, ["app"]), (Op.ROLE_GRANT, ["app", 2, *APP]), (Op.USER_GRANT, ["root", "root"]), GRANT]
        for write in (*users, *roles, (Op.AUTH_ENABLE, [True])):
            await root.write(*write)
        ann = SimClient(root.node, login=Login("ann", root.node.machine.auth.users["ann"].generation, "10.0.0.2:1"))
        await ann.put(b"app/a", b"")
        with suppress(ApiError):
            await ann.put(b"refused before the change", b"")
        for write in changes:
            await root.write(*write)
        with pytest.raises(ApiError):
            await ann.put(key, b"")

    found = play(scene, is_audited=is_audited)
    assert [(kind, says in summary) for kind, summary in found] == [("access_lost", True)] * bool(says), found


@pytest.mark.slow
@pytest.mark.parametrize(
    ("mode", "retention", "says"),
    [
        ("periodic", 86_400, "s of history was kept. The configured retention is 24.0 h."),
        ("revision", 1_000, "The configured retention is 1000 revisions."),
        ("periodic", 0, "the history of all keys was compacted early"),
        ("revision", 1, ""),
    ],
)
def test_history_that_goes_before_its_retention(mode, retention, says):
    async def scene(cluster, root):
        for _ in range(28):
            await root.put(b"state", bytes(16 * KIB))
            await trio.sleep(0.3)
        assert root.node.machine.compact_revision > 0
        assert not any(member.host.log.of("client.history.compacted") for member in cluster.processes)

    options = {"compaction_mode": mode, "compaction_retention": retention}
    found = play(scene, quota_bytes=512 * KIB, compacts_before_quota=True, **options)
    assert [(kind, says in summary) for kind, summary in found] == [("history_dropped", True)] * bool(says), found


@pytest.mark.parametrize(
    ("key", "named"),
    [(b"loud/state", ["loud team"]), (b"both/state", ["one", "two"]), (b"other", ["all"]), (b"\xff", [])],
)
def test_the_team_that_cuts_the_history_is_named_with_the_command_that_limits_it(key, named):
    async def scene(cluster, root):
        grants = {"all": [2, b"\0", b"\xf0"], "reader": [0, b"loud/s", b"loud/t"], "quiet": [2, b"quiet/", b"quiet0"]}
        grants |= {"loud team": [2, b"loud/", b"loud0"], "one": [1, b"both/", b"both0"], "two": [2, b"both/", b"both0"]}
        for name, grant in {**grants, "root": [2, b"\xff"]}.items():
            for write in ((Op.USER_ADD, [name, HASH]), (Op.ROLE_ADD, [name]), (Op.USER_GRANT, [name, name])):
                await root.write(*write)
            await root.write(Op.ROLE_GRANT, [name, *grant])
        await root.write(Op.AUTH_ENABLE, [True])
        root = SimClient(root.node, login=Login("root", root.node.machine.auth.users["root"].generation))
        # The quiet team has more of the history, and more of the newest revisions.
        for _ in range(14):
            await root.put(b"quiet/state", bytes(16 * KIB))
        assert shown() == ["coord_mvcc_history_cut 0"]
        while root.node.machine.compact_revision <= 0:
            await root.put(key, bytes(16 * KIB))
            await root.write_many([[0, int(Op.PUT), None, [b"quiet/state", b""]]] * 20)
            await trio.sleep(0.3)
        await trio.sleep(1)
        assert shown() == ["coord_mvcc_history_cut 1"], "anybody may read the metrics, so they name no user"
        ((kind, *row),) = [row for row in (await root.request(Method.INCIDENTS, []))[0] if row[0] != "warning"]
        assert kind == "history_dropped"
        assert re.findall("'coord user limit (.*?) --write-bytes 16Ki'", " ".join(map(str, row[3:5]))) == [
            shlex.quote(user) for user in named
        ]
        assert bool(
            re.search(
                f"9. % of the most recently stored bytes were in the keys of the users? {' and '.join(named)}", row[3]
            )
        ) == bool(named)
        root.node.quota._compacted_early_at -= 3_600
        assert shown() == ["coord_mvcc_history_cut 0"]

    def shown():
        collect(metrics := Metrics(), nodes[0], nodes[0].env.log)
        return re.findall("^coord_mvcc_history_cut.*", render(metrics), re.MULTILINE)

    async def main():
        options = {"quota_bytes": 512 * KIB, "compacts_before_quota": True, "compaction_retention": 86_400}
        async with open_cluster(1, founds_newest=True, compaction_mode="periodic", **options) as cluster:
            nodes.append(cluster.node(await cluster.leader()))
            await scene(cluster, SimClient(nodes[0], login=ROOT))

    nodes = []
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_saved_events_are_served_on_request_and_not_from_before_a_recovery():
    async def scene(cluster, root):
        await cluster.kill("n1")
        for _ in range(3):
            await cluster.start("n1")
            await cluster.kill("n1")
        await cluster.start("n1")
        root.node = cluster.node(await cluster.leader())
        clusters = {1: "", 2: "old", 3: "", 4: f"{root.node.cluster_id:x}"}
        root.node.env.log.recent.earlier = [ProcessLines(*one, {7: b'{"seq":7}'}) for one in clusters.items()]
        for after_seq, boot, answered in ((0, 0, 5), (0, 1, 3), (9, 2, 3), (7, 3, 4), (6, 4, 4), (7, 4, 5), (0, 6, 5)):
            page = await root.request(Method.EVENTS, [after_seq, boot])
            assert (page[0], page[4]) == (answered, answered < 5)

    play(scene)
