"""A command that goes on running has all its code before it needs it, and a program keeps its own import rules."""

import ast
import os
import shutil
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

import coord
from bench.launcher import free_port
from coord.system import deferred_imports
from coord.testing.local_node import local_node
from tests.source_texts import SOURCE

pytestmark = pytest.mark.slow

WATCHED = """
import signal, sys
from coord.cli.start import main
from coord.system import deferred_imports

def catch_up(real=deferred_imports.catch_up):
    real()
    open("caught-up", "w").close()

deferred_imports.catch_up = catch_up
is_late = False
sys.addaudithook(lambda event, about: event == "import" and is_late and print("LATE", about[0], file=sys.stderr))

def watch_from_now(*_):
    global is_late
    is_late = True
    open("watched", "w").close()

signal.signal(signal.SIGVTALRM, watch_from_now)
sys.exit(main())
"""


def wait_for(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def watch_imports(process, folder):
    wait_for((folder / "caught-up").exists)
    process.send_signal(signal.SIGVTALRM)
    wait_for((folder / "watched").exists)


def python(script, *words, **options):
    return subprocess.Popen([sys.executable, "-c", script, *words], stderr=subprocess.PIPE, text=True, **options)


@pytest.mark.nightly
def test_running_commands_import_nothing_when_their_node_goes_away(tmp_path):
    lines = [
        "lock a --ttl 2 -- sleep 100",
        "elect b me --ttl 2",
        "once job --id 1 --ttl 2 -- sleep 100",
        "queue work q --ttl 2 -- sleep 100",
        "register api 10.0.0.1:80 --ttl 2",
        "watch a --prefix",
        f"dns --listen 127.0.0.1:{free_port()}",
    ]
    processes = []
    try:
        with local_node() as endpoint, coord.connect_sync(endpoint) as client:
            client.queue("q").put(b"item")
            for number, line in enumerate(lines):
                (folder := tmp_path / str(number)).mkdir()
                processes.append(python(WATCHED, "--endpoints", endpoint, *line.split(), cwd=folder))
                watch_imports(processes[-1], folder)
        for process in processes[:3]:
            assert process.wait(60) != 0, "the lock is lost"
    finally:
        for process in processes:
            process.terminate()
        said = {line: process.communicate(timeout=60)[1] for line, process in zip(lines, processes, strict=False)}
    assert not {line: text for line, text in said.items() if "LATE" in text or "Traceback" in text}


def test_a_lock_is_released_after_coord_was_uninstalled(tmp_path):
    shutil.copytree(Path(coord.__file__).parent, tmp_path / "coord")
    command = "touch began; for _ in $(seq 1200); do [ -e end ] && exit 3; sleep 0.05; done"
    with local_node() as endpoint, coord.connect_sync(endpoint) as client:
        with python(WATCHED, "--endpoints", endpoint, "lock", "a", "--", "sh", "-c", command, cwd=tmp_path) as process:
            wait_for(lambda: (tmp_path / "began").exists() and (tmp_path / "caught-up").exists())
            shutil.rmtree(tmp_path / "coord")
            (tmp_path / "end").touch()
            assert (process.communicate(timeout=60)[1], process.returncode) == ("", 3)
        assert not client.locks()


@pytest.mark.nightly_but(1)
@pytest.mark.parametrize("is_tls", [False, True])
def test_a_node_has_all_its_code_when_it_serves(tmp_path, is_tls):
    script = """
import sys, types, trio
from coord.cli.start import main
from coord.system import deferred_imports
deferred_imports._CHECK_S = 1_000

def instead_of_serving(*_):
    modules = {name: vars(module) for name, module in sys.modules.items() if name.startswith("coord.")}
    assert not [(name, key) for name in modules for key, one in modules[name].items() if type(one) is types.LazyImportType]
    assert not {"asyncio", "greenlet"} & sys.modules.keys()
    assert "coord.server.monitoring.catalog_gauges" in modules, "the first queue or job needs it"
    print(sys.get_lazy_imports(), "coord.hosts.certs.cluster_ca" in modules, "cryptography" in sys.modules, file=sys.stderr)
    sys.exit(0)

trio.run = instead_of_serving
main()
"""  # noqa: E501
    url = f"http{'s' * is_tls}://127.0.0.1:{free_port()}"
    words = ["serve", "--listen-client-urls", url, "--listen-peer-urls", f"http://127.0.0.1:{free_port()}"]
    if is_tls:
        # With a valid certificate from its last start, the node would load `cryptography` only for the renewal.
        python(script, *words, "--auto-tls", cwd=tmp_path).communicate(timeout=60)
    _, said = python(script, *words, *["--auto-tls"] * is_tls, cwd=tmp_path).communicate(timeout=60)
    assert f"normal {is_tls} {is_tls}" in said.splitlines(), said


def test_a_node_imports_nothing_for_its_first_client_and_a_new_certificate(tmp_path):
    script = """
import ssl, sys, trio
from pathlib import Path
from coord.cli.start import main

async def work():
    from coord.cli.commands.nodes.serve import make_certificate
    from coord.loops.current import current_loop

    current_loop()
    make_certificate(Path("renewed"), ["example.org"], 365)
    ssl.cert_time_to_seconds("Jan  1 00:00:00 2030 GMT")

def instead_of_serving(*_, run=trio.run):
    before = set(sys.modules)
    run(work)
    sys.exit(f"late: {sys.modules.keys() - before or None}")

trio.run = instead_of_serving
main()
"""
    urls = f"--listen-client-urls=https://127.0.0.1:{free_port()}", f"--listen-peer-urls=http://127.0.0.1:{free_port()}"
    for _ in range(2):  # the first start makes a certificate, and so loads all that this needs
        _, said = python(script, "serve", "--auto-tls", *urls, cwd=tmp_path).communicate(timeout=60)
    assert said.endswith("late: None\n"), said


def test_a_command_that_has_caught_up_early_imports_nothing_at_its_first_use():
    script = """
import ssl, sys, types
from coord.system import deferred_imports, linux_calls
deferred_imports.defer_imports()
deferred_imports.catch_up()
import coord.client.sync.for_commands
modules = [module for name, module in sys.modules.items() if name.startswith("coord.")]
assert not [one for module in modules for one in vars(module).values() if type(one) is types.LazyImportType]
before = set(sys.modules)
ssl.cert_time_to_seconds("Jan  1 00:00:00 2030 GMT")
"example.org".encode("idna").decode("unicode-escape")
linux_calls._c_library()
assert not sys.modules.keys() - before
"""
    subprocess.run([sys.executable, "-c", script], check=True)


@pytest.mark.parametrize("mode", ["normal", "all"])
def test_a_program_keeps_its_import_rules(mode):
    script = f"""
import sys
sys.set_lazy_imports_filter(own := lambda *_: True)
import coord, coord.testing
from coord.cli.main import main
with coord.connect_sync("127.0.0.1:1"):
    assert main(["serve", "--data-dir", "/dev/null/data"]) != 0
assert (sys.get_lazy_imports(), sys.get_lazy_imports_filter()) == ({mode!r}, own)
"""
    subprocess.run([sys.executable, "-c", script], env={**os.environ, "PYTHON_LAZY_IMPORTS": mode}, check=True)


@pytest.mark.parametrize(
    "setup",
    [
        "deferred_imports._CHECKS_MAX = 2; deferred_imports._IDLE_CPU_S = 0",
        "_thread.start_new_thread = Mock(side_effect=RuntimeError)",
    ],
    ids=["never idle", "no thread"],
)
def test_each_command_catches_up_and_leaves_a_missing_library_for_its_use(setup, tmp_path):
    (tmp_path / "click").mkdir()
    (tmp_path / "click/__init__.py").write_text("lazy import absent\nlazy import attrs")
    (tmp_path / "attrs.py").write_text("lazy import last")
    (tmp_path / "last.py").touch()
    script = f"""
import _thread, click, sys, time
from unittest.mock import Mock
from coord.system import deferred_imports
{setup}
deferred_imports.defer_imports()
for _ in range(3000):
    if "last" in sys.modules:
        click.absent
    time.sleep(0.01)
"""
    assert python(script, cwd=tmp_path).communicate(timeout=60)[1].endswith("No module named 'absent'\n")


def test_other_libraries_import_as_usual(tmp_path):
    (tmp_path / "library.py").write_text("import its_plugin")
    (tmp_path / "its_plugin.py").touch()
    script = f"import sys, {deferred_imports.__name__} as d; d.defer_imports(); __import__('library'); "
    subprocess.run([sys.executable, "-c", script + "sys.modules['its_plugin']"], cwd=tmp_path, check=True)


def test_no_package_imports_a_name_that_one_of_its_modules_has() -> None:
    """Importing that module would replace the name while it is still lazy."""
    hidden = [
        (node.module, alias.name)
        for file in SOURCE.rglob("__init__.py")
        for node in ast.walk(ast.parse(file.read_bytes()))
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
        if (alias.asname or alias.name) in {path.stem for path in file.parent.iterdir()}
        and node.module != ".".join(file.parent.relative_to(SOURCE.parent).parts)
    ]
    assert not hidden
