"""What coord relies on in its libraries beyond their documented behaviour.

If a release changes any of it, a test here fails and names it, before a connection breaks for no visible reason. This
is why pyproject.toml sets an upper bound for some libraries.
"""

from __future__ import annotations

import ast
import asyncio
import random
import re
import ssl
import sys
import tomllib
from collections import deque
from pathlib import Path

import pytest
import trio
from websockets.exceptions import PayloadTooBig
from websockets.frames import Close
from websockets.protocol import Protocol, Side, State

ROOT = Path(__file__).parent.parent
PRIVATE = {"trio._core", "trio._core._run"}
"""All private names that the source imports from libraries."""
OF_OBJECTS = {
    "_sslobj",
    "_fixtureinfo",
    "_log_destroy_pending",
    "_ALLOW_DETERMINISTIC_SCHEDULING",
    "_r",
}
"""All private attributes that the source uses on objects of libraries, Python's own included. Each has a test below."""
DOCUMENTED = {
    *("_asdict", "_field_defaults", "_fields", "_make", "_replace"),  # named tuples
    *("_exit", "_getframe", "_current_frames"),  # os and sys
    "_fail_with_undefined_error",  # Jinja
}
"""They begin with an underscore, but their library's manual has them."""
PROJECTS = {"dns": "dnspython", "attr": "attrs", "trio_websocket": "trio-websocket", "yaml": "pyyaml"}
"""Projects whose name differs from their module's."""
OF_TESTS = {"pytest", "hypothesis"}
OF_TYPES = {"_typeshed"}


@pytest.fixture(scope="module")
def trees() -> list[ast.Module]:
    return [ast.parse(path.read_text(encoding="utf-8")) for path in ROOT.joinpath("src").rglob("*.py")]


def modules_of_others(tree: ast.Module) -> set[str]:
    found = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            found |= {alias.name.partition(".")[0] for alias in node.names}
        elif isinstance(node, ast.ImportFrom) and node.module:
            found.add(node.module.partition(".")[0])
    return found - sys.stdlib_module_names - OF_TYPES - {"coord"}


@pytest.mark.slow
def test_every_library_that_is_imported_is_declared(trees: list[ast.Module]) -> None:
    project = tomllib.loads(ROOT.joinpath("pyproject.toml").read_text())["project"]
    extras = project["optional-dependencies"]
    requirements = project["dependencies"] + extras["bucket"] + extras["dns"] + extras["render"]
    declared = {re.split("[><=]", requirement)[0] for requirement in requirements}
    imported = {PROJECTS.get(name, name) for tree in trees for name in modules_of_others(tree)}
    assert imported - OF_TESTS == declared


@pytest.mark.slow
def test_no_other_private_names_are_used(trees: list[ast.Module]) -> None:
    found = set()
    for tree in trees:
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


def is_own(node: ast.Attribute) -> bool:
    return isinstance(node.value, ast.Name) and node.value.id in {"self", "cls"}


def private_attributes(trees: list[ast.Module]) -> set[str]:
    """Return the private attributes that the code uses, but that none of its classes defines."""
    used = set()
    defined = set()
    for node in (node for tree in trees for node in ast.walk(tree)):
        if isinstance(node, ast.Attribute):
            (defined if is_own(node) and isinstance(node.ctx, ast.Store) else used).add(node.attr)
        elif isinstance(node, ast.Call) and ast.unparse(node.func) in {"getattr", "hasattr", "setattr", "delattr"}:
            used |= {name.value for name in node.args[1:2] if isinstance(name, ast.Constant)}
        elif isinstance(node, ast.ClassDef):
            for one in node.body:
                if isinstance(one, ast.FunctionDef | ast.AsyncFunctionDef):
                    defined.add(one.name)
                elif isinstance(one, ast.Assign | ast.AnnAssign):
                    defined |= set(map(ast.unparse, one.targets if isinstance(one, ast.Assign) else [one.target]))
    return {name for name in used - defined if name.startswith("_") and not name.endswith("__")}


@pytest.mark.slow
def test_no_other_private_attributes_of_objects_are_used(trees: list[ast.Module]) -> None:
    of_modules = {name.rpartition(".")[2] for name in PRIVATE}
    assert private_attributes(trees) - DOCUMENTED - of_modules == OF_OBJECTS


def test_a_private_attribute_is_seen_however_it_is_reached() -> None:
    code = """
class Mine(Theirs):
    _field: int
    _constant = 1

    def _method(self, other):
        self._own = other._own, other._field, other._constant, other._method, other.public, other.__dict__
        other._written = other._read, other.call()[0]._deep, self._inherited, getattr(other, "_by_name", None)
"""
    assert private_attributes([ast.parse(code)]) == {"_written", "_read", "_deep", "_inherited", "_by_name"}


def test_ssl_gives_the_chain_of_a_connection() -> None:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER).wrap_bio(ssl.MemoryBIO(), ssl.MemoryBIO(), server_side=True)
    assert tls._sslobj.get_verified_chain() is None


def test_pytest_knows_the_fixtures_of_a_test(request: pytest.FixtureRequest) -> None:
    assert request.node._fixtureinfo.argnames == ("request",)


def test_a_task_of_asyncio_has_a_switch_for_its_warning() -> None:
    async def main() -> None:
        assert asyncio.current_task()._log_destroy_pending is True

    asyncio.run(main())


def test_websockets_exposes_what_waits_to_be_sent_and_how_a_link_ended() -> None:
    server = Protocol(Side.SERVER, max_size=10)
    client = Protocol(Side.CLIENT)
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


def test_trio_schedules_by_a_random_generator_and_a_queue_that_can_be_replaced() -> None:
    run = trio._core._run
    assert type(run._ALLOW_DETERMINISTIC_SCHEDULING) is bool
    assert isinstance(run._r, random.Random)

    async def main() -> None:
        assert isinstance(run.GLOBAL_RUN_CONTEXT.runner.runq, deque)

    trio.run(main)
