"""A command or a fixture that lacks one of coord's libraries says in one line what to install."""

from __future__ import annotations

import os
import shlex
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from pathlib import Path

import pytest

import coord
from bench.launcher import free_port
from coord.cli import main as entry
from coord.system.libraries import REQUIREMENTS, MissingLibraryError, installation_advice
from coord.testing.local_node import local_node

SOURCE = Path(coord.__file__).parent.parent
LIBRARIES = Path(sysconfig.get_path("purelib"))


def failure_of(code: str, package: str = "coord.cli") -> Exception:
    with pytest.raises((ImportError, ExceptionGroup, ZeroDivisionError)) as caught:
        exec(code, {"__package__": package})
    return caught.value


def ending(module: str) -> str:
    return f": {shlex.join([sys.executable, '-m', 'pip', 'install', REQUIREMENTS[module]])}"


@pytest.fixture
def no_yaml(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "yaml", None)


@pytest.mark.usefixtures("no_yaml")
@pytest.mark.parametrize("code", ["import yaml", "import importlib; importlib.import_module('yaml')"])
def test_the_advice_names_the_distribution_also_inside_groups(code: str) -> None:
    error = failure_of(code)
    advice = installation_advice(error)
    assert advice.startswith(f"coord cannot import the Python package pyyaml ({error}). ")
    assert advice.endswith(ending("yaml"))
    assert installation_advice(ExceptionGroup("", [ValueError(), ExceptionGroup("", [error])])) == advice


@pytest.mark.usefixtures("no_yaml")
def test_other_failures_get_no_advice() -> None:
    assert not installation_advice(failure_of("import yaml", package="program"))
    assert not installation_advice(failure_of("exec('import yaml', {'__name__': 'program'})"))
    assert not installation_advice(failure_of("import coord.no_such_module"))
    assert not installation_advice(failure_of("exec('def run(): import yaml', g := {'__name__': 'trio'}); g['run']()"))
    assert not installation_advice(ExceptionGroup("", [failure_of("1 / 0")]))


def test_a_library_that_fails_while_it_loads_is_named() -> None:
    error = failure_of("""exec("raise ImportError('no libssl')", {"__name__": "trio"})""")
    assert " trio (no libssl). " in installation_advice(error)


def test_the_advice_of_a_child_process_is_passed_on() -> None:
    assert installation_advice(MissingLibraryError("install lmdb")) == "install lmdb"


def test_an_import_hook_does_not_hide_who_imports(monkeypatch: pytest.MonkeyPatch) -> None:
    class Hook:
        def find_spec(self, name: str, *_: object) -> None:
            raise ModuleNotFoundError("refused\nby a hook", name=name)

    with monkeypatch.context() as patch:
        patch.delitem(sys.modules, "yaml", raising=False)
        patch.setattr(sys, "meta_path", [Hook()])
        error = failure_of("import yaml")
    assert " pyyaml (refused). " in installation_advice(error)


@pytest.mark.usefixtures("no_yaml")
def test_a_command_reports_a_failed_import_in_a_task_and_hides_no_bug(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def run(_: object) -> int:
        raise ExceptionGroup("tasks", [error])

    monkeypatch.setattr(entry, "_run", run)
    error = failure_of("import yaml")
    assert entry.main([]) == 1
    assert capsys.readouterr().err == f"Error: {installation_advice(error)}\n"
    error = failure_of("import coord.no_such_module")
    with pytest.raises(ExceptionGroup):
        entry.main([])


@pytest.fixture(scope="module")
def endpoint() -> Iterator[str]:
    with local_node() as address:
        yield address


def without(module: str, home: Path, *words: str, endpoint: str) -> subprocess.CompletedProcess[str]:
    """Run a module of Python in an environment that has all of this one's libraries but one, as have its children."""
    prefix = home / "venv"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", prefix], check=True)
    (libraries,) = prefix.glob("lib/*/site-packages")
    for path in LIBRARIES.iterdir():
        if path.name != module:
            (libraries / path.name).symlink_to(path)
    environ = {
        **os.environ,
        "COORD_ENDPOINTS": endpoint,
        "PYTHONPATH": str(SOURCE),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
    }
    command = [prefix / "bin/python", "-m", *words]
    return subprocess.run(command, cwd=home, env=environ, capture_output=True, text=True, check=False, timeout=120)


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize(
    ("module", "line", "named"),
    [
        ("click", "version", "click"),
        ("attrs", "get a", "attrs"),
        ("cronsim", "once job --cron '* * * * *' true", "cronsim"),
        ("cryptography", "cert ca", "cryptography"),
        ("cryptography", "serve --data-dir d --auto-tls --listen-client-urls https://127.0.0.1:{port}", "cryptography"),
        ("outcome", "top", "trio"),  # a dependency of trio
        ("websockets", "watch {long}", "websockets"),  # imported by the client's thread, for a long message
        ("lmdb", "dev --nodes 1 --port {port}", "lmdb"),  # imported by a child process
    ],
)
def test_a_command_ends_with_one_line(module: str, line: str, named: str, endpoint: str, tmp_path: Path) -> None:
    words = shlex.split(line.format(port=free_port() // 10 * 10, long="x" * 20_000))
    done = without(module, tmp_path, "coord", *words, endpoint=endpoint)
    (said,) = done.stderr.splitlines()
    assert done.returncode == 1
    assert said.startswith(f"Error: coord cannot import the Python package {named} (No module named '{module}'). ")
    assert said.endswith(f" -m pip install '{REQUIREMENTS[named]}'")


@pytest.mark.slow
@pytest.mark.nightly
def test_dev_ends_with_the_advice_while_its_imports_are_still_deferred(endpoint: str, tmp_path: Path) -> None:
    program = """
import runpy
from coord.system import deferred_imports
deferred_imports._CHECK_S = 1000
runpy.run_module("coord", run_name="__main__")
"""
    (tmp_path / "never_idle.py").write_text(program)
    words = "never_idle", "dev", "--nodes=1", f"--port={free_port() // 10 * 10}"
    done = without("lmdb", tmp_path, *words, endpoint=endpoint)
    assert (done.returncode, done.stderr.count("cannot import the Python package lmdb")) == (1, 1)


@pytest.mark.slow
@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("module", ["cbor2", "lmdb", "cronsim"])
def test_a_fixture_fails_with_one_line_and_other_tests_run(module: str, endpoint: str, tmp_path: Path) -> None:
    tests = f"""
import contextlib, coord
with contextlib.suppress(ImportError):
    import coord.client.connection.endpoints

def test_plain(): pass
def test_own_import(): import {module}
async def test_cluster(coord_cluster):
    async with coord_cluster.client() as client, client.session() as session:
        await session.once("job", test_cluster, cron="* * * * *")
"""
    if module != "cronsim":
        tests += "def test_node(coord_endpoints): pass\n"
    (tmp_path / "test_own.py").write_text(tests)
    words = "pytest", "-p", "coord.testing.pytest_plugin", "-rN", "test_own.py"
    done = without(module, tmp_path, *words, endpoint=endpoint)
    advice = [line for line in done.stdout.splitlines() if line.startswith("coord cannot import")]
    assert len(advice) == tests.count("(coord_"), done.stdout
    assert all(line.endswith(f"'{REQUIREMENTS[module]}'") for line in advice)
    assert done.stdout.count("E   ModuleNotFoundError") == 1, "only the test's own import has a traceback"
    assert " 1 passed" in done.stdout


@pytest.mark.slow
@pytest.mark.nightly
def test_a_fixture_of_a_module_can_skip_its_tests_for_lack_of_trio(endpoint: str, tmp_path: Path) -> None:
    tests = "async def test_one(coord_cluster): pass\nasync def test_two(coord_cluster): pass\n"
    guard = """
import pytest

@pytest.fixture(scope="module", autouse=True)
def needs_trio(): pytest.importorskip("trio")
"""
    (tmp_path / "test_guarded.py").write_text(guard + tests)
    (tmp_path / "test_unguarded.py").write_text(tests)
    words = "pytest", "-p", "coord.testing.pytest_plugin", "-rN", "test_guarded.py", "test_unguarded.py"
    done = without("trio", tmp_path, *words, endpoint=endpoint)
    assert " 2 skipped, 2 errors" in done.stdout
    assert done.stdout.count("\ncoord cannot import the Python package trio ") == 2, done.stdout
