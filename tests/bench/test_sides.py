"""A benchmark goes on if a killed member of etcd does not return, and ends if one of coord does not."""

from unittest.mock import Mock

import pytest


def side_with_stuck_member(sides, name, directory):
    members = [Mock(data=directory / member) for member in ("n1", "n2", "n3")]
    for member in members:
        member.data.mkdir()
    members[0].wait_ready.side_effect = [AssertionError("not ready"), None]
    return sides.ClusterSide(name, "", [], [], members)


def test_etcd_gets_a_new_cluster(module, tmp_path, capsys):
    side = side_with_stuck_member(module("harness.sides"), "etcd", tmp_path)
    side.restart(side.members[0])
    assert [call[0] for call in side.members[1].method_calls] == ["stop", "spawn", "wait_ready"]
    assert not list(tmp_path.iterdir())
    assert "etcd gets a new cluster" in capsys.readouterr().err


def test_coord_gets_no_second_chance(module, tmp_path):
    side = side_with_stuck_member(module("harness.sides"), "coord", tmp_path)
    with pytest.raises(AssertionError, match="not ready"):
        side.restart(side.members[0])
    assert len(list(tmp_path.iterdir())) == 3
