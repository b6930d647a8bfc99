"""Advice names the condition under which it is safe. Most advice is tested with its error; the rest is here."""

from __future__ import annotations

import errno
from pathlib import Path
from types import SimpleNamespace

import pytest

from coord.config import ServeConfig
from coord.disk import remedy_for
from coord.errors import ConfigError
from coord.files.members_file import read_members
from coord.node.peers.clone_check import unheard_warning
from coord.protocol.entries import Member
from coord.server.clients import join
from coord.server.peers.member_keys_file import read_member_keys
from coord.store.layout import missing

N1 = Member(1, "n1", ("http://n1:7380",), ())


@pytest.mark.parametrize("code", [errno.EACCES, errno.EPERM])
def test_files_of_another_user_only_need_another_owner(code: int) -> None:
    remedy = remedy_for(OSError(code, ""))
    assert remedy.endswith("change their owner with chown")
    assert "remove" not in remedy


def test_an_empty_node_must_keep_its_lists_of_members_and_keys(tmp_path: Path) -> None:
    config = ServeConfig(ca_key_file="ca.key", members_file=str(tmp_path / "members"))
    for path in (Path(config.members_file), config.host_files.member_keys):
        path.write_text("rubbish")
    with pytest.raises(ValueError, match=r"is not a valid members file: .* only if this node still has its data"):
        read_members(Path(config.members_file))
    with pytest.raises(ConfigError, match=r"cannot be used: .* only if this node still has its data"):
        read_member_keys(config)


def test_a_damaged_member_is_replaced_only_while_the_others_have_a_leader() -> None:
    assert "only while the other members have a leader" in str(missing(1))


def test_a_clone_must_not_take_the_address_of_its_member() -> None:
    assert "if this machine is a copy of the member's, stop this node and do not change any address" in unheard_warning(
        N1
    )


def test_a_running_member_is_stopped_only_if_the_cluster_can_spare_it() -> None:
    server = SimpleNamespace(node=SimpleNamespace(member_id=1, machine=SimpleNamespace(members={1: N1})))
    with pytest.raises(
        join.RefusedError, match="stop it first, but only if the other members form a majority without it"
    ):
        join.JoinService._check_free(server, SimpleNamespace(replaces=1), "n1", None)
