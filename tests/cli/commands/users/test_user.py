"""`coord user`, against a real node."""

from pathlib import Path

import pytest

from tests.cli import runners
from tests.cli.commands.users.test_profile import PATIENT


@pytest.mark.slow
def test_only_a_user_with_a_password_has_its_name_split_at_a_colon(tmp_path: Path) -> None:
    with runners.node(tmp_path / "node") as node:
        environ = runners.clean_environ(COORD_ENDPOINTS=node.endpoint)
        for line in ("ann:secret", "bob: --no-password", "system:node:a --no-password --prefix a/"):
            assert runners.run_here(["user", "add", *line.split(), *PATIENT], environ)[0] == 0
        assert runners.run_here(["user", "list", *PATIENT], environ)[1] == b"ann\nbob:\nsystem:node:a\n"
