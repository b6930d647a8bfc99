"""An import changes nothing until it is committed. From then on, nothing keeps a part from being applied."""

from __future__ import annotations

from typing import Any

import pytest

from coord.errors import Code
from coord.mvcc.writes import imports
from coord.protocol.entries import encode_import_step, encode_version
from coord.protocol.features import NEWEST
from coord.protocol.ops import Op, Resolved
from simulators.model.store import Answer
from tests.mvcc.rig import ALARM, GRANT, REVOKE, Rig

LEASE = 77
NOSPACE = 1
CORRUPT = 2


@pytest.fixture
def rig() -> Rig:
    rig = Rig()
    rig.apply(encode_version(NEWEST))
    assert rig.write(GRANT, 10, LEASE).ok
    return rig


def write(rig: Rig, op: Op, *arguments: Any, user: str = "") -> Answer:
    resolved = {0: (Resolved.TOKEN_KEY, b"key")} if op is Op.AUTH_ENABLE else None
    return rig.entry([0, int(op), None, list(arguments)], user=user, resolved=resolved)[0]


def part(rig: Rig, number: int, *keys: bytes, lease: int = 0, others: Any = (), user: str = "") -> Answer:
    puts = [[key, b"v", lease] for key in keys]
    return write(rig, Op.IMPORT_PART, LEASE, number, puts, [*others], user=user)


def step(rig: Rig, number: int) -> None:
    rig.apply(encode_import_step(LEASE, number, 0))


def with_users(rig: Rig) -> None:
    for op, *arguments in (
        (Op.USER_ADD, "root", ""),
        (Op.USER_GRANT, "root", "root"),
        (Op.USER_ADD, "ann", ""),
        (Op.ROLE_ADD, "app"),
        (Op.ROLE_GRANT, "app", 2, b"app/", b"app0"),
        (Op.USER_GRANT, "ann", "app"),
        (Op.AUTH_ENABLE,),
    ):
        assert write(rig, op, *arguments).ok


def test_uncommitted_parts_are_dropped_when_their_lease_ends(rig: Rig) -> None:
    assert part(rig, 0, b"a", others=[[int(Op.ROLE_ADD), ["app"]]]).ok
    step(rig, 0)
    rig.reload()
    rig.expire(LEASE)
    assert (rig.keys(), rig.machine.revision, rig.machine.auth.roles, rig.rows()["imports"]) == ([], 1, {}, {})
    assert "nothing was written" in write(rig, Op.IMPORT_COMMIT, LEASE, 1).result[1]
    assert not part(rig, 1, b"b").ok


def test_a_committed_import_outlives_its_lease_and_restarts(rig: Rig) -> None:
    assert part(rig, 1, b"c", lease=5).ok
    assert part(rig, 0, b"a", b"b", others=[[GRANT, [60, 5]]]).ok
    assert write(rig, Op.IMPORT_COMMIT, LEASE, 2).result == 2
    assert rig.write(REVOKE, LEASE).ok
    step(rig, 1)
    assert rig.keys() == [], "it is not its turn"
    step(rig, 0)
    rig.put(b"a", b"later")
    step(rig, 0)
    rig.reload()
    assert write(rig, Op.IMPORT_COMMIT, LEASE, 0).result == 1
    step(rig, 1)
    assert (rig.keys(), rig.machine.lease_keys(5), rig.machine.revision) == ([b"a", b"b", b"c"], [b"c"], 4)
    assert rig.get(b"a")[-1] == b"later", "a step that came twice was applied once"
    assert (write(rig, Op.IMPORT_COMMIT, LEASE, 0).result, rig.rows()["imports"]) == (0, {})


@pytest.mark.parametrize("alarm", [NOSPACE, CORRUPT])
def test_an_alarm_pauses_an_import(rig: Rig, alarm: int) -> None:
    part(rig, 0, b"a")
    write(rig, Op.IMPORT_COMMIT, LEASE, 1)
    rig.write(ALARM, 1, 7, alarm)
    step(rig, 0)
    assert (rig.keys(), write(rig, Op.IMPORT_COMMIT, LEASE, 0).ok) == ([], False)
    rig.write(ALARM, 2, 7, alarm)
    step(rig, 0)
    assert rig.keys() == [b"a"]


def test_an_expired_lease_drops_only_its_own_keys_from_an_import(rig: Rig) -> None:
    assert write(rig, Op.PUT, b"a", b"a copy that waits for its lease").ok
    assert write(rig, Op.IMPORT_PART, LEASE, 0, [[b"a", b"", 5], [b"b", b"", 0]], []).ok
    write(rig, Op.IMPORT_COMMIT, LEASE, 1)
    step(rig, 0)
    assert rig.keys() == [b"b"]


def take(rig: Rig, *keys: bytes) -> None:
    """Take locks, with the lease 5."""
    rig.write(GRANT, 60, 5)
    for key in keys:
        assert write(rig, Op.PUT, key, b"owner", 5).ok


def test_an_import_spares_and_counts_the_keys_that_have_another_lease_when_their_part_is_applied(rig: Rig) -> None:
    part(rig, 0, b"a", b"b")
    part(rig, 1, b"c", lease=LEASE)
    part(rig, 2, b"d", lease=6)  # this lease has ended, so the put would be a delete
    part(rig, 3, b"e", lease=5)
    assert write(rig, Op.IMPORT_SPARE, LEASE).result == 0
    rig.reload()
    write(rig, Op.IMPORT_COMMIT, LEASE, 4)
    for number, key in enumerate((b"a", b"c", b"d", b"e")):
        take(rig, key)
        step(rig, number)
        rig.reload()
        assert write(rig, Op.IMPORT_SPARE, LEASE).result == min(number + 1, 3)
    assert [pair[-1] for pair in map(rig.get, rig.keys())] == [b"owner", b"v", b"owner", b"owner", b"v"]
    assert (rig.machine.lease_keys(5), rig.machine.imports.committed) == ([b"a", b"c", b"d", b"e"], {})
    rig.expire(LEASE)
    assert (write(rig, Op.IMPORT_SPARE, LEASE).result[0], rig.rows()["imports"]) == (Code.NOT_FOUND, {})


@pytest.mark.parametrize("is_taken", [False, True])
def test_no_count_is_kept_that_nobody_could_ask_for(rig: Rig, is_taken: bool) -> None:
    part(rig, 0, b"a")
    write(rig, Op.IMPORT_SPARE, LEASE)
    write(rig, Op.IMPORT_COMMIT, LEASE, 1)
    if is_taken:
        take(rig, b"a")
        rig.expire(LEASE)
    step(rig, 0)
    assert (rig.get(b"a")[-1], rig.rows()["imports"]) == (b"owner" if is_taken else b"v", {})


def test_only_its_own_user_lets_an_import_spare_leases(rig: Rig) -> None:
    with_users(rig)
    part(rig, 0, b"app/a", user="root")
    assert not write(rig, Op.IMPORT_SPARE, LEASE, user="ann").ok


@pytest.mark.parametrize("is_committed", [False, True])
def test_the_version_is_not_lowered_under_an_import_that_spares_leases(rig: Rig, is_committed: bool) -> None:
    part(rig, 0, b"a")
    write(rig, Op.IMPORT_SPARE, LEASE)
    write(rig, Op.IMPORT_COMMIT, LEASE, int(is_committed))
    rig.apply(encode_version(4))
    assert rig.machine.version == NEWEST


def test_an_import_as_of_release_0_5_replaces_leased_keys_at_any_version(rig: Rig) -> None:
    take(rig, b"a", b"b")
    part(rig, 0, b"a")
    part(rig, 1, b"b")
    write(rig, Op.IMPORT_COMMIT, LEASE, 2)
    step(rig, 0)
    rig.apply(encode_version(4))
    assert write(rig, Op.IMPORT_SPARE, LEASE).result[0] == Code.UNIMPLEMENTED
    step(rig, 1)
    assert rig.machine.lease_keys(5) == []


@pytest.mark.parametrize(("numbers", "count"), [((0,), 2), ((0, 1), 1), ((0, 2), 2)])
def test_commit_is_refused_if_the_parts_do_not_match_the_clients_count(
    rig: Rig, numbers: tuple[int, ...], count: int
) -> None:
    for number in numbers:
        part(rig, number, b"a")
    assert write(rig, Op.IMPORT_COMMIT, LEASE, count).result[0] == Code.FAILED_PRECONDITION
    assert not rig.machine.imports.committed


def test_a_part_is_neither_replaced_nor_added_later(rig: Rig) -> None:
    part(rig, 0, b"a")
    assert not part(rig, 0, b"b").ok
    write(rig, Op.IMPORT_COMMIT, LEASE, 1)
    assert not part(rig, 1, b"c").ok
    step(rig, 0)
    assert (rig.keys(), rig.machine.imports.is_empty) == ([b"a"], True)


def test_a_user_imports_only_what_it_may_write(rig: Rig) -> None:
    with_users(rig)
    for refused in (
        part(rig, 0, b"app/a", b"secret", user="ann"),
        part(rig, 0, b"app/a", lease=LEASE, user="ann"),
        part(rig, 0, others=[[int(Op.USER_GRANT), ["ann", "root"]]], user="ann"),
        part(rig, 0, others=[[int(Op.DELETE_RANGE), [b"secret"]]], user="ann"),
    ):
        assert refused.result[0] == Code.PERMISSION_DENIED
    assert part(rig, 0, b"app/a", user="ann").ok
    assert not write(rig, Op.IMPORT_COMMIT, LEASE, 1, user="root").ok, "it is another user's"
    assert write(rig, Op.IMPORT_COMMIT, LEASE, 1, user="ann").ok
    step(rig, 0)
    assert (rig.keys(), rig.last.importer) == ([b"app/a"], "ann")


def test_a_permission_revoked_during_an_import_fails_its_commit(rig: Rig) -> None:
    with_users(rig)
    assert part(rig, 0, b"app/a", user="ann").ok
    assert write(rig, Op.USER_REVOKE, "ann", "app", user="root").ok
    assert "users or roles have changed" in write(rig, Op.IMPORT_COMMIT, LEASE, 1, user="ann").result[1]


def test_what_was_stored_before_authentication_was_enabled_is_not_committed(rig: Rig) -> None:
    part(rig, 0, b"secret")
    with_users(rig)
    assert not write(rig, Op.IMPORT_COMMIT, LEASE, 1, user="ann").ok


def test_the_parts_are_bounded(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(imports, "IMPORT_BYTES_MAX", 3_000)
    assert part(rig, 0, b"a" * 2_000).ok
    rig.reload()
    assert part(rig, 1, b"b" * 2_000).result[0] == Code.RESOURCE_EXHAUSTED
    rig.write(REVOKE, LEASE)
    rig.write(GRANT, 10, LEASE)
    assert part(rig, 0, b"b" * 2_000).ok


@pytest.mark.parametrize(
    ("puts", "others"),
    [
        ([[b"a", b"v"]], []),
        ([[b"", b"v", 0]], []),
        ([[b"a", b"v", -1]], []),
        ([[b"a", b"v", 0]] * 1_025, []),
        ([], [[int(Op.AUTH_DISABLE), []]]),
        ([], [[int(Op.USER_ADD), ["ann", "no hash"]]]),
        ([], [[int(Op.DELETE_RANGE), [b""]]]),
        ([], [[[], []]]),
    ],
)
def test_a_wrong_part_is_refused_before_it_is_stored(rig: Rig, puts: list[Any], others: list[Any]) -> None:
    assert write(rig, Op.IMPORT_PART, LEASE, 0, puts, others).result[0] == Code.INVALID_ARGUMENT
    assert rig.machine.imports.is_empty


def test_the_cluster_version_stays_while_there_is_an_import(rig: Rig) -> None:
    part(rig, 0, b"a")
    rig.apply(encode_version(1))
    assert rig.machine.version == NEWEST
    rig.write(REVOKE, LEASE)
    rig.apply(encode_version(1))
    assert part(rig, 0, b"a").result[0] == Code.UNIMPLEMENTED
