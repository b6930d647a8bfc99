"""What coord relies on in its libraries beyond their documented behaviour.

If a release changes any of it, a test here fails and names it, before a connection breaks for no visible reason. This
is why pyproject.toml sets an upper bound for some libraries.
"""

from __future__ import annotations

import ast
import random
import re
import sys
import tomllib
from collections import deque
from pathlib import Path

import pytest
import trio
from websockets.exceptions import PayloadTooBig
from websockets.frames import Close
from websockets.protocol import Protocol, Side, State

from coord.transport.websocket import library

ROOT = Path(__file__).parent.parent
PRIVATE = {"trio._core", "trio._core._run"}
"""All private names that the source imports from libraries."""
PROJECTS = {"dns": "dnspython", "attr": "attrs", "trio_websocket": "trio-websocket", "yaml": "pyyaml"}
"""Projects whose name differs from their module's."""
OF_TESTS = {"pytest", "hypothesis"}
OF_TYPES = {"_typeshed"}


TREES = [ast.parse(path.read_text(encoding="utf-8")) for path in ROOT.joinpath("src").rglob("*.py")]


def modules_of_others(tree: ast.Module) -> set[str]:
    found = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            found |= {alias.name.partition(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.add(node.module.partition(".")[0])
    return found - sys.stdlib_module_names - OF_TYPES - {"coord"}


@pytest.mark.slow
def test_every_library_that_is_imported_is_declared() -> None:
    project = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    requirements = project["dependencies"] + extras["dns"] + extras["render"]
    declared = {re.split("[><=]", requirement)[0] for requirement in requirements}
    imported = {PROJECTS.get(name, name) for tree in TREES for name in modules_of_others(tree)}
    assert imported - OF_TESTS == declared


@pytest.mark.slow
def test_no_other_private_names_are_used() -> None:
    found = set()
    for tree in TREES:
        others = modules_of_others(tree)
        for node in ast.walk(tree):
            if isinstance(node, ast.Attribute) and node.attr.startswith("_") and not node.attr.startswith("__"):
                name = ast.unparse(node)
                if name.partition(".")[0] in others:
                    found.add(name)
            elif isinstance(node, ast.ImportFrom) and node.module and node.module.partition(".")[0] in others:
                names = [f"{node.module}.{alias.name}" for alias in node.names]
                found |= {name for name in names if "._" in name}
    assert found == PRIVATE


def test_websockets_exposes_what_waits_to_be_sent_and_how_a_link_ended() -> None:
    server, client = Protocol(Side.SERVER, max_size=10), Protocol(Side.CLIENT)
    assert (server.writes, server.parser_exc, server.close_sent, server.close_rcvd) == ([], None, None, None)
    client.send_binary(b"x" * 11)
    server.receive_data(b"".join(client.data_to_send()))
    assert isinstance(server.parser_exc, PayloadTooBig)
    assert isinstance(server.close_sent, Close)
    assert server.writes
    client.receive_data(b"".join(server.data_to_send()))
    assert client.close_rcvd == server.close_sent
    assert not server.writes
    assert client.state is State.CLOSING


def test_websockets_masks() -> None:
    library.load()
    assert library.apply_mask(b"\x01\x02\x03\x04\x05", b"\x01\x02\x03\x04") == b"\0\0\0\0\x04"


def test_trio_schedules_by_a_random_generator_and_a_queue_that_can_be_replaced() -> None:
    run = trio._core._run
    assert type(run._ALLOW_DETERMINISTIC_SCHEDULING) is bool
    assert isinstance(run._r, random.Random)

    async def main() -> None:
        assert isinstance(run.GLOBAL_RUN_CONTEXT.runner.runq, deque)

    trio.run(main)
