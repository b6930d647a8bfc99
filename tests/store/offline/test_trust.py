"""A restore or a recovery ends what lost hosts may know, and opens nothing (S52)."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from attrs import evolve

from coord.cli.main import main
from coord.disk import RealDisk
from coord.mvcc.machine import StateMachine
from coord.protocol.access.invites import Token, join_secret_hash
from coord.protocol.cluster_ids import is_successor, restored_id
from coord.protocol.entries import Membership, encode_issued_tokens, encode_members, encode_version
from coord.protocol.features import OLDEST, OLDEST_PEER, REGISTERED_KEYS
from coord.protocol.ops import Op, Resolved
from coord.store.offline.policy import Policy
from coord.store.offline.reader import open_member
from coord.store.offline.restore import NewCluster, restore
from tests.mvcc.rig import Rig

from .directories import OTHERS, OWN, TOKEN, make_directory, random64, started
from .test_recover import recovered
from .test_restore import TOKEN_KEY, make_snapshot, snapshot_of

HOSTS = [evolve(member, key=bytes([member.id]) * 32) for member in (OWN, *OTHERS)]
ANN = b"a" * 32


def trusting(rig: Rig) -> Rig:
    rig.apply(encode_version(REGISTERED_KEYS.since))
    rig.apply(encode_members(Membership(tuple(HOSTS), requires_keys=True)))
    unused, used = (Token(name, 2**33, b"", b"", [], 0, OWN.id).record(1) for name in ("n4", "n5"))
    for op, *arguments in (
        (Op.USER_ADD, "ann", ""),
        (Op.USER_KEY, "ann", ANN, True),
        (Op.ROLE_ADD, "shop"),
        (Op.ROLE_ADD, unused),
        (Op.ROLE_ADD, used),
        (Op.USER_ADD, used, join_secret_hash("secret")),
        (Op.USER_ADD, "root", ""),
        (Op.USER_GRANT, "root", "root"),
    ):
        assert rig.write(op, *arguments).ok
    rig.entry([0, int(Op.AUTH_ENABLE), None, []], resolved={0: (int(Resolved.TOKEN_KEY), TOKEN_KEY)}, user="root")
    rig.apply(encode_issued_tokens([[b"h" * 32, 2**33]]))
    assert rig.machine.auth.issued
    return rig


def restored(file: Path, path: Path, **choices: object) -> None:
    cluster = NewCluster(TOKEN, HOSTS[0], [evolve(member, incarnation=0) for member in OTHERS], Policy(**choices))
    with file.open("rb") as opened:
        restore(RealDisk(), opened.read, "backup", path, cluster, random64)


def by_restore(place: Path) -> None:
    restored(snapshot_of(trusting(Rig()), place), place / "data")


def by_recovery(place: Path) -> None:
    make_directory(place / "data", then=trusting)
    recovered(place / "data")


def accepted(machine: StateMachine) -> list[bool]:
    return [machine.accepts_key("root", key) for key in (*(host.key for host in HOSTS), b"x" * 32)]


@pytest.mark.parametrize("make", [by_restore, by_recovery])
def test_only_this_host_and_the_users_keep_their_keys(make: Callable[[Path], None], tmp_path: Path) -> None:
    make(tmp_path)
    with started(tmp_path / "data") as found:
        auth = found.machine.auth
        assert accepted(found.machine) == [True, False, False, False]
        assert found.machine.accepts_key("ann", ANN)
        assert (auth.is_enabled, set(auth.users), set(auth.roles), auth.issued) == (True, {"ann", "root"}, {"shop"}, {})
        assert auth.token_key not in (b"", TOKEN_KEY)


def test_the_oldest_backup_can_require_keys_from_its_first_moment(tmp_path: Path) -> None:
    file, _ = make_snapshot(tmp_path, OLDEST)
    restored(file, tmp_path / "data", requires_keys=True)
    with started(tmp_path / "data") as found:
        assert accepted(found.machine) == [True, False, False, False]
        assert found.machine.version == found.directory.identity.needs == OLDEST_PEER


def test_an_id_can_be_above_those_of_restores_that_the_backup_does_not_know(tmp_path: Path) -> None:
    file, rig = make_snapshot(tmp_path)
    restored(file, tmp_path / "data", skipped=2)
    highest = restored_id(restored_id(rig.machine.cluster_id, -1), -1)
    with started(tmp_path / "data") as found:
        assert is_successor(highest, found.machine.cluster_id)


FROM_INIT = 'ca-key-file = "k"\npeer-trusted-ca-file = "c"\ntrusted-ca-file = "c"\nmembers-file = "m"\n'


@pytest.mark.parametrize(
    ("is_trusting", "settings", "warnings"),
    [
        (True, "", []),
        (True, FROM_INIT, []),
        (True, 'cert-file = "c"\nkey-file = "k"\n', ["accepted only registered"]),
        (True, 'peer-cert-file = "c"\npeer-key-file = "k"\npeer-trusted-ca-file = "c"\n', ["accepted only registered"]),
        (True, f'{FROM_INIT}cert-file = "c"\nkey-file = "k"\n', []),
        (True, f"{FROM_INIT}client-cert-auth = true\nclient-cert-optional = true\n", []),
        (False, 'cert-file = "c"\nkey-file = "k"\n', []),
        (False, "", []),
        (False, f"{FROM_INIT}client-cert-auth = true\nclient-cert-optional = true\n", ["cert require", "auth enable"]),
    ],
)
def test_a_restore_says_if_more_clients_get_in(
    is_trusting: bool, settings: str, warnings: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    file = snapshot_of(trusting(Rig()) if is_trusting else Rig(), tmp_path)
    (tmp_path / "coord.toml").write_text(f'data-dir = "{tmp_path}/data"\n{settings}')
    assert main(["snapshot", "restore", str(file), f"--config-file={tmp_path}/coord.toml"]) == 0
    said = [line for line in capsys.readouterr().out.splitlines() if line.startswith("Warning")]
    assert all(one in line for one, line in zip(warnings, said, strict=True))
    with open_member(RealDisk(), tmp_path / "data") as survivor:
        assert survivor.machine.requires_keys == (not warnings and is_trusting)
