"""`coord role`, against a real node."""

from pathlib import Path

import pytest

from tests.cli import runners
from tests.cli.commands.users.test_profile import PATIENT


@pytest.mark.slow
def test_an_empty_key_range_gets_no_hint_about_root(tmp_path: Path) -> None:
    """etcd has one error for an empty range and for removing root. Only the latter needs the hint."""

    def run(line: str) -> tuple[int, list[str]]:
        environ = runners.clean_environ(COORD_ENDPOINTS=node.endpoint)
        status, _, error = runners.run_here([*line.split(), *PATIENT], environ)
        return status, error.decode().splitlines()

    with runners.node(tmp_path / "node") as node:
        assert run("role add app")[0] == 0
        for keys in ("b a", "a a"):
            status, (error, *hints) = run(f"role grant-permission app read {keys}")
            assert (status, hints) == (1, [])
            assert error.startswith("Error: etcdserver: invalid auth management")
        for line in ("role grant-permission app read a b", "user add root:sesame", "auth enable"):
            assert run(line)[0] == 0
        status, (error, hint) = run("user delete root --user=root:sesame")
        assert (status, error.startswith("Error: etcdserver: invalid auth management")) == (1, True)
        assert hint.startswith("the user root and its role are required")
