"""The members file follows the membership, up to the node's stop."""

from types import SimpleNamespace

import pytest
import trio

from coord.files.members_file import read_members
from coord.server.peers.members_file import record_members


def member(name):
    return SimpleNamespace(name=name, peer_urls=(f"http://{name}:7380",), client_urls=(f"http://{name}:7379",))


@pytest.mark.parametrize(("is_replaying", "names"), [(False, ["n1"]), (True, ["n1", "n2"])])
def test_a_change_just_before_a_stop_is_written(tmp_path, is_replaying, names):
    path = tmp_path / "members"
    checks = set()
    node = SimpleNamespace(
        machine=SimpleNamespace(members={1: member("n1"), 2: member("n2")}),
        replay=SimpleNamespace(is_active=False),
        schedule=SimpleNamespace(second=checks),
        warnings={"members file": "an earlier failure"},
    )

    async def main():
        with trio.fail_after(30):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(record_members, path, node)
                while node.warnings:
                    await trio.sleep(0.01)
                    for check in checks:
                        check()
                del node.machine.members[2]
                node.replay.is_active = is_replaying
                nursery.cancel_scope.cancel()

    trio.run(main)
    assert list(read_members(path)) == names
